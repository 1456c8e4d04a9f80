package e2e

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
	"causeway/testbed/internal/benchgate"

	"golang.org/x/sys/unix"
)

// TestKubernetesFootprint measures an idle installation on one node, without and with
// the L7 proxy. It uses the full durations only with CAUSEWAY_PROMISES set.
// CAUSEWAY_FOOTPRINT_BINARY names another build to measure.
func TestKubernetesFootprint(t *testing.T) {
	testenv.Release(t, testenv.Install)
	testenv.Measures(t)
	k := ownKubernetes(t, testbed.Options{
		Clusters: []string{"east"}, Nodes: 1, Bare: true, Binary: os.Getenv("CAUSEWAY_FOOTPRINT_BINARY"),
	})
	k.must("install", "--context", "east", "--etcd-members", "1")
	memory, cpu := k.footprint("agent", "kvstore", "controller")
	promiseRecorded(t, "idle installation, anonymous MiB", memory,
		benchgate.Gate{Recorded: 82, Target: 100, Tolerance: 0.25, LowerIsBetter: true})
	promiseRecorded(t, "idle installation, millicores", cpu,
		benchgate.Gate{Recorded: 42, Target: 30, Tolerance: 1, LowerIsBetter: true})

	k.kubectl("create", "service", "clusterip", "web", "--tcp", "80")
	k.kubectl("annotate", "service", "web", "service.cilium.io/lb-l7=enabled")
	k.footprint("proxy")

	// The idle keeper relies on watches.
	k.kubectl("-n", "causeway-system", "delete", "secret", "causeway-authority")
	deleted := time.Now()
	k.kubectl("-n", "causeway-system", "wait", "--for=create", "secret/causeway-authority", inTime)
	promiseWithin(t, "an idle controller restores the CA's Secret", time.Since(deleted), 5*time.Second)
	k.auditedPermissions("east")
}

// footprint waits for the commands to run and settle. It logs each process's mean
// use, and returns the sums of anonymous MiB and millicores.
func (k *kube) footprint(commands ...string) (memory, cpu float64) {
	settle := 5
	samples := 3 // seconds
	if measurePromises {
		settle = 35
		samples = 60
	}
	var all []*daemon
	k.eventually("the processes run", func() string {
		all = daemonsIn(filepath.Join(mustState(k.T, k.bed).CgroupRoot, "east", "node1"))
		for _, command := range commands {
			if !slices.ContainsFunc(all, func(d *daemon) bool { return d.command == command }) {
				return "no " + command
			}
		}
		return ""
	})
	tick := time.Tick(time.Second)
	for range settle {
		<-tick
	}
	start := time.Now()
	for _, d := range all {
		d.before = d.cpuTime(k.T)
	}
	for range samples {
		<-tick
		for _, d := range all {
			d.anonymous += d.mebibytes(k.T, "RssAnon") / float64(samples)
		}
	}
	for _, d := range all {
		used := 1000 * float64(d.cpuTime(k.T)-d.before) / float64(time.Since(start))
		k.Logf("%-10s %5.1f MiB %5.1fm  RSS %3.0f MiB", d.command, d.anonymous, used, d.mebibytes(k.T, "VmRSS"))
		memory += d.anonymous
		cpu += used
	}
	k.Logf("%-10s %5.1f MiB %5.1fm", "total", memory, cpu)
	return memory, cpu
}

// A daemon is a long-running process of an installation.
type daemon struct {
	command   string
	pid       int
	before    time.Duration
	anonymous float64
}

// daemonsIn returns those in and below a cgroup, sorted by command.
func daemonsIn(cgroup string) (all []*daemon) {
	running := regexp.MustCompile(`^[^\x00]*\x00(agent|kvstore|controller|wireguard|transit|proxy)\x00([^\x00]*)`)
	// Errors mean that a cgroup or a process is gone.
	_ = filepath.WalkDir(cgroup, func(dir string, _ fs.DirEntry, _ error) error {
		pids, _ := os.ReadFile(filepath.Join(dir, "cgroup.procs"))
		for text := range strings.FieldsSeq(string(pids)) {
			line, _ := os.ReadFile("/proc/" + text + "/cmdline")
			if m := running.FindStringSubmatch(string(line)); m != nil && m[2] != "ready" { // not a probe
				pid, _ := strconv.Atoi(text)
				if m[1] == "proxy" && strings.Contains(string(line), "\x00--gateway") {
					m[1] = "gateway"
				}
				all = append(all, &daemon{command: m[1], pid: pid})
			}
		}
		return nil
	})
	slices.SortFunc(all, func(a, b *daemon) int { return strings.Compare(a.command, b.command) })
	return all
}

func (d *daemon) cpuTime(t *testing.T) time.Duration {
	const schedClock = 2 // see clock_getcpuclockid(3)
	var used unix.Timespec
	if err := unix.ClockGettime(int32(^d.pid<<3|schedClock), &used); err != nil {
		t.Fatalf("the %s has exited: %v", d.command, err)
	}
	return time.Duration(used.Nano())
}

// mebibytes returns a field of proc_pid_status(5).
func (d *daemon) mebibytes(t *testing.T, field string) float64 {
	status, err := os.ReadFile("/proc/" + strconv.Itoa(d.pid) + "/status")
	m := regexp.MustCompile(field + `:\s+(\d+) kB`).FindSubmatch(status)
	if m == nil {
		t.Fatalf("the %s has exited: %v", d.command, err)
	}
	n, _ := strconv.ParseFloat(string(m[1]), 64)
	return n / 1024
}
