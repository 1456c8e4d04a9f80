package companion

import (
	"fmt"
	"os/exec"
	"slices"
	"sync"
	"time"
)

const (
	// A group has a problem after repeatedRestarts within restartWindow, or one
	// that an OOM kill has caused.
	repeatedRestarts = 3
	restartWindow    = 10 * time.Minute
)

// Group starts the processes of one kind within their limits, and counts their
// restarts. It is safe for concurrent use, if its exported fields do not change.
type Group struct {
	Name string
	// Cgroup is its cgroup v2 directory. Empty means the caller's cgroup.
	Cgroup string
	// Memory limits its processes together, in bytes, and CPUWeight is its
	// cpu.weight. Zero leaves either alone.
	Memory    int64
	CPUWeight int

	mu       sync.Mutex
	restarts uint64
	recent   []time.Time // the last repeatedRestarts
	reason   string      // of the last
	oomKills uint64      // the cgroup's counter when it was last read
	lastOOM  time.Time
}

// HeapLimit returns the processes' GOMEMLIMIT in bytes, or 0. The rest of Memory
// is for socket buffers, which the kernel charges to the cgroup.
func (g *Group) HeapLimit() int64 { return g.Memory * 3 / 5 }

// Prepare creates the cgroup and sets its CPU weight, as far as possible;
// [Group.Status] has the result. The memory limit waits for the next Start,
// because a running process has sized itself for another.
func (g *Group) Prepare() {
	c := cgroup(g.Cgroup)
	if g.Memory > 0 || g.CPUWeight > 0 {
		c.create()
		c.setWeight(g.CPUWeight)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	g.oomKills = c.oomKills()
}

// Start is like the function [Start]. Traffic depends on the process, so it
// starts even if the kernel cannot enforce the limits.
func (g *Group) Start(cmd *exec.Cmd, log Log) (from int64, err error) {
	g.Prepare()
	if g.Memory > 0 {
		cgroup(g.Cgroup).write("memory.max", g.Memory)
		cmd.Env = append(cmd.Environ(), fmt.Sprint("GOMEMLIMIT=", g.HeapLimit()))
	}
	return Start(cmd, log, g.Cgroup)
}

// Failed records that a process that was serving has exited or hung. Call it
// before the next Start. It returns reason, or an OOM kill if there was one.
func (g *Group) Failed(now time.Time, reason string) string {
	g.mu.Lock()
	defer g.mu.Unlock()
	kills := cgroup(g.Cgroup).oomKills()
	if kills > g.oomKills {
		g.lastOOM = now
		reason = "the kernel's OOM killer ended a process in " + g.Cgroup
	}
	g.restarts++
	g.oomKills = kills
	g.reason = reason
	g.recent = append(g.recent, now)
	if len(g.recent) > repeatedRestarts {
		g.recent = slices.Delete(g.recent, 0, 1)
	}
	return reason
}

// Status describes a [Group].
type Status struct {
	// Restarts counts the calls of Failed, and LastFailure is the last one's result.
	Restarts    uint64
	LastFailure string
	// Flapping and OOMKilled are set for a while after repeated restarts, and
	// after one for lack of memory.
	Flapping, OOMKilled bool
	// These are read from the cgroup, and are 0 if it does not have them.
	Memory, MemoryLimit int64
	CPUWeight           int
	// Missing lists the controllers that the group lacks, of "cpu" and "memory".
	Missing []string
}

// Status returns the group's state.
func (g *Group) Status(now time.Time) Status {
	g.mu.Lock()
	defer g.mu.Unlock()
	c := cgroup(g.Cgroup)
	return Status{
		Restarts: g.restarts, LastFailure: g.reason, OOMKilled: now.Sub(g.lastOOM) < restartWindow,
		Flapping: len(g.recent) == repeatedRestarts && now.Sub(g.recent[0]) < restartWindow,
		Memory:   c.number("memory.current"), MemoryLimit: c.number("memory.max"),
		CPUWeight: int(c.number("cpu.weight")), Missing: c.missing(),
	}
}
