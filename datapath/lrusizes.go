package datapath

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"

	"github.com/cilium/ebpf"
	"golang.org/x/sys/unix"
)

// lruPerCPU is the number of an LRU map's free entries that each CPU may hold
// (LOCAL_FREE_TARGET in the kernel). Other CPUs evict rather than use them.
const lruPerCPU = 128

// usableEntries returns how many entries an LRU map holds without evicting any.
// The lower bound is for hundreds of CPUs, which hold half their maximum on average.
func usableEntries(size, cpus int) int { return max(size-lruPerCPU*(cpus+1), size/4) }

// onlineCPUs counts the machine's CPUs, including those that this process may not use.
var onlineCPUs = sync.OnceValue(func() int {
	list, _ := os.ReadFile("/sys/devices/system/cpu/online")
	return max(countCPUs(string(list)), runtime.NumCPU())
})

// countCPUs parses a list such as "0-3,8".
func countCPUs(list string) (n int) {
	for span := range strings.SplitSeq(list, ",") {
		var first, last int
		if parsed, _ := fmt.Sscanf(span, "%d-%d", &first, &last); parsed > 0 {
			n += max(last, first) - first + 1
		}
	}
	return n
}

func (cfg *Config) cpuCount() int { return cmp.Or(cfg.cpus, onlineCPUs()) }

// lruSize adds the CPUs' free entries to the size of an LRU map, if they could take
// more than a quarter of it.
func lruSize(declared uint32, cpus int) uint32 {
	if held := uint32(lruPerCPU * cpus); held > declared/4 {
		return declared + held
	}
	return declared
}

// sizeLRUs sizes those of an object's LRU maps for the CPUs that are private to it,
// or that an agent replaces when their size differs.
func sizeLRUs(spec *ebpf.CollectionSpec, cpus int) {
	for name, m := range spec.Maps {
		switch name {
		case outsideMapEarly:
			// Its entries are large. A list for each CPU takes fewer, and still holds
			// the fragments of a 64 KiB packet.
			const perList = 64
			m.MaxEntries = lruSize(m.MaxEntries, cpus)
			if lists, err := ebpf.PossibleCPU(); err == nil && cpus > 8 && perList*lists < int(m.MaxEntries) {
				m.MaxEntries = uint32(perList * max(lists, cpus))
				m.Flags |= unix.BPF_F_NO_COMMON_LRU
			}
		case bpfMapFragmented, underlayMapRefused, bpfMapFlowTable, bpfMapFlowDatagrams, bpfMapAttempts,
			bpfMapLeftNeighbors, bpfMapOrigins:
			m.MaxEntries = lruSize(m.MaxEntries, cpus)
		}
	}
}

// largeSuffix marks the pin of an enlarged map. It needs its own name, because
// loading rejects a pin of another size than the declared one.
const largeSuffix = "_large"

// enlarge replaces *m, the LRU map that is pinned as name, if it is too small for
// the CPUs. The replacement starts as a copy, and stays in use until a reboot.
func enlarge(m **ebpf.Map, pinDir, name string, cpus int) error {
	small := *m
	path := filepath.Join(pinDir, name+largeSuffix)
	large, err := ebpf.LoadPinnedMap(path, nil)
	if errors.Is(err, fs.ErrNotExist) {
		size := lruSize(small.MaxEntries(), cpus)
		if size == small.MaxEntries() {
			return nil
		}
		large, err = ebpf.NewMap(&ebpf.MapSpec{
			Name: name, Type: small.Type(), KeySize: small.KeySize(),
			ValueSize: small.ValueSize(), MaxEntries: size,
		})
		if err == nil {
			_ = copyMap(large, small) // It can fail under churn, and forwarding needs no entry.
			err = large.Pin(path)
		}
	}

	if err != nil {
		return errors.Join(fmt.Errorf("size map %s for %d CPUs: %w",
			name, cpus, err), large.Close())
	}
	*m = large
	return small.Close()
}
