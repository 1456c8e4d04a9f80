package host

import (
	"os"
	"runtime"
	"strconv"
	"strings"

	"golang.org/x/sys/unix"

	"causeway/tunnel/internal/sysctl"
)

const conntrackSysctls = "/proc/sys/net/netfilter/nf_conntrack_"

// conntrackTimeouts are kube-proxy's, in seconds. The kernel's 60 s for close_wait
// cut off a half-closed connection that waits for a slow response.
var conntrackTimeouts = map[string]int{"tcp_timeout_close_wait": 3600, "tcp_timeout_established": 86400}

// conntrackSize returns the table size of kube-proxy 1.36, unless a full table would
// take more than a sixteenth of the memory.
func conntrackSize(cpus int, memory uint64) int {
	const perCPU, least, most, entryBytes = 32768, 131072, 1048576, 384
	return min(max(cpus*perCPU, least), most, int(memory/16/entryBytes))
}

// raiseConntrackLimits raises the sysctls that are too low, and passes the changes
// of timeouts to apply. Missing ones, which read as 0, wait until nf_conntrack is
// loaded.
func (f *Firewall) raiseConntrackLimits(apply func(what string, set func() error)) {
	if f.podLinks == "" {
		return // In chained mode, kube-proxy or the primary CNI plugin does this.
	}
	raise := func(name string, least int, apply func(string, func() error)) {
		if now := conntrackSysctl(name); now > 0 && now < least {
			path := "netfilter/nf_conntrack_" + name
			apply("sysctl net/"+path, func() error { return sysctl.Set(path, strconv.Itoa(least)) })
		}
	}
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // Without it, the size stays.
	size := conntrackSize(runtime.NumCPU(), uint64(info.Totalram)*uint64(info.Unit))
	_ = f.netns.Run(func() error {
		for name, least := range conntrackTimeouts {
			raise(name, least, apply)
		}
		// These are read-only outside the initial network namespace, as in kind.
		raise("max", size, tryOnly)
		raise("buckets", size/4, tryOnly)
		return nil
	})
}

func tryOnly(_ string, set func() error) { _ = set() }

// conntrackSysctl reads a sysctl of the calling thread's network namespace, or returns 0.
func conntrackSysctl(name string) int {
	file, err := os.Open(conntrackSysctls + name)
	if err != nil {
		return 0
	}
	defer file.Close()
	return readInt(file)
}

// readInt returns the current value of an open sysctl, or 0.
func readInt(file *os.File) int {
	var text [24]byte
	size, _ := file.ReadAt(text[:], 0)
	n, _ := strconv.Atoi(strings.TrimSpace(string(text[:size])))
	return n
}
