package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"causeway/internal/dev/testenv"
	"causeway/internal/wait"
	"causeway/testbed"
	"causeway/testbed/internal/host"
)

// From sizing.md, in MiB: the agent's default memory request, what masquerade.bpf
// adds to it, and the limit.
const agentRequest, masqueradeRequest, agentLimit = 256, 48, 384

func TestIdleConnectionsAtMemoryLimit(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	testenv.Bed(t)
	t.Parallel()
	page, err := os.ReadFile("../../docs/use/sizing.md")
	for _, size := range []int{agentRequest, masqueradeRequest, agentLimit} {
		if !strings.Contains(string(page), fmt.Sprint(size, "Mi")) {
			t.Errorf("sizing.md does not mention %dMi: %v", size, err)
		}
	}
	cgroup := newMemoryCgroup(t, agentLimit)
	o := idleOptions(testbed.Options{MasqueradeBPF: true})
	o.Binary = cgroup.wrap(o.Binary)
	peak := cgroup.watch()
	newAgedBed(t, o).surviveChurn()

	kernel := cgroup.mebibytes("memory.kmem.usage_in_bytes", `(\d+)`)
	t.Logf("the agent uses %d MiB, %d of them in the kernel; its peak was %d", cgroup.workingSet(), kernel, peak())
	if kernel < 20 {
		t.Error("the cgroup is not charged for the BPF maps")
	}
	if used := cgroup.workingSet(); used > agentRequest+masqueradeRequest {
		t.Errorf("the agent uses %d MiB, and requests %d", used, agentRequest+masqueradeRequest)
	}
	if kills := cgroup.number("memory.oom_control", `oom_kill (\d+)`); kills > 0 {
		t.Errorf("%d OOM kills at a limit of %d MiB", kills, agentLimit)
	}
}

// memoryCgroup stands for the container of agedNode's agent. It is in cgroup v1,
// where it is independent of the test-bed's cgroups, and below the test's own.
type memoryCgroup struct {
	*testing.T
	dir string
}

func newMemoryCgroup(t *testing.T, limitMiB int) memoryCgroup {
	cgroups, _ := os.ReadFile("/proc/self/cgroup")
	own := regexp.MustCompile(`:memory:(.*)`).FindSubmatch(cgroups)
	if own == nil {
		testenv.KernelLacks(t, "the memory controller in cgroup v1")
	}
	dir, err := os.MkdirTemp(filepath.Join("/sys/fs/cgroup/memory", string(own[1])), "causeway")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := host.RetryBusy(context.Background(), func() error { return os.Remove(dir) }); err != nil {
			t.Error(err)
		}
	})
	if err := os.WriteFile(filepath.Join(dir, "memory.limit_in_bytes"), fmt.Append(nil, limitMiB<<20), 0); err != nil {
		t.Fatal(err)
	}
	return memoryCgroup{t, dir}
}

// wrap returns a program for the test-bed with which the agent joins the cgroup
// before it creates any map, and runs without the tests' GC settings.
// An empty binary is the current source.
func (c memoryCgroup) wrap(binary string) string {
	var err error
	if binary == "" {
		if binary, err = realBinary(); err != nil {
			c.Fatal(err)
		}
	}
	wrapper := filepath.Join(c.TempDir(), "clustermesh")
	if err := os.WriteFile(wrapper, fmt.Appendf(nil, `#!/bin/sh -e
case "$*" in agent*/east/node1/*) echo $$ >%q/cgroup.procs; unset GOGC GOMAXPROCS; esac
exec %q "$@"
`, c.dir, binary), 0o755); err != nil {
		c.Fatal(err)
	}
	return wrapper
}

// watch samples the working set until the result is called, which returns its peak.
func (c memoryCgroup) watch() func() int {
	ctx, cancel := context.WithCancel(c.Context())
	var running sync.WaitGroup
	peak := 0
	running.Go(func() {
		for wait.Sleep(ctx, 20*time.Millisecond) {
			c.releaseCompanions()
			peak = max(peak, c.workingSet())
		}
	})
	c.Cleanup(running.Wait)
	return func() int {
		cancel()
		running.Wait()
		return peak
	}
}

// releaseCompanions moves the agent's children to the test's cgroup, because on a
// real node they leave its container.
func (c memoryCgroup) releaseCompanions() {
	pids, _ := os.ReadFile(filepath.Join(c.dir, "cgroup.procs"))
	for pid := range strings.FieldsSeq(string(pids)) {
		if argv, _ := os.ReadFile("/proc/" + pid + "/cmdline"); len(argv) > 0 && !strings.Contains(string(argv), "\x00agent\x00") {
			_ = os.WriteFile(filepath.Join(c.dir, "..", "cgroup.procs"), []byte(pid), 0) // It may have exited.
		}
	}
}

// workingSet is what the kubelet compares with the request, in MiB.
func (c memoryCgroup) workingSet() int {
	return c.mebibytes("memory.usage_in_bytes", `(\d+)`) - c.mebibytes("memory.stat", `total_inactive_file (\d+)`)
}

func (c memoryCgroup) mebibytes(file, pattern string) int { return c.number(file, pattern) >> 20 }

func (c memoryCgroup) number(file, pattern string) int {
	text, err := os.ReadFile(filepath.Join(c.dir, file))
	match := regexp.MustCompile(pattern).FindSubmatch(text)
	if match == nil {
		c.Errorf("%s has no %q: %v", file, pattern, err)
		return 0
	}
	n, _ := strconv.Atoi(string(match[1]))
	return n
}
