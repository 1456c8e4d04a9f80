// Package threads adapts GOMAXPROCS to the load of a process that forwards
// packets.
//
// WireGuard passes each batch of packets through three goroutines. With several
// threads, each hand-off wakes another CPU and moves the packets to its cache.
// That pays only while one CPU is too slow and others are idle.
package threads

import (
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"causeway/internal/wait"
	"causeway/internal/wait/cputime"
)

const (
	interval = 100 * time.Millisecond
	// sampleAfter is the CPU time after which an idle process samples its load again.
	sampleAfter = 10 * time.Millisecond
	// busyShare is the load per thread from which more threads are needed.
	busyShare = 0.5
	// spareCPUs is how many CPUs must be idle for the process to use all.
	spareCPUs = 0.6
	// A load below lowLoad CPUs for lowLoadIntervals leads back to one thread.
	lowLoad          = 0.25
	lowLoadIntervals = 20
)

// Adapt manages GOMAXPROCS until stop is called. It never exceeds the current value.
func Adapt() (stop func()) {
	all := runtime.GOMAXPROCS(0)
	if all == 1 {
		return func() {}
	}
	done := make(chan struct{})
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		defer runtime.GOMAXPROCS(all)
		g := governor{all: all, threads: 1, idleTime: machineIdleTime, at: time.Now(), used: cputime.Used()}
		for set := all; ; g.step(time.Now(), cputime.Used()) {
			if set != g.threads {
				set = g.threads
				runtime.GOMAXPROCS(set)
			}
			if g.lowStreak >= lowLoadIntervals {
				cputime.Await(done, sampleAfter)
				g.at, g.used = time.Now(), cputime.Used()
			}
			if !wait.SleepUnless(done, interval) {
				return
			}
		}
	}()
	return func() {
		close(done)
		<-stopped
	}
}

// A governor chooses the number of threads: one while that is enough, a quarter
// of all while the machine has no idle CPU, and otherwise all.
type governor struct {
	all, threads int
	idleTime     func() (time.Duration, bool)
	lowStreak    int // consecutive intervals

	// The last sample. The machine's idle time is read only while it matters.
	at         time.Time
	used, idle time.Duration
	idleKnown  bool
}

// step takes the process's CPU time at now, and updates g.threads.
func (g *governor) step(now time.Time, used time.Duration) {
	elapsed := float64(now.Sub(g.at))
	load := float64(used-g.used) / elapsed
	before := g.idle
	known := g.idleKnown
	g.at = now
	g.used = used
	g.idleKnown = false
	g.lowStreak++
	if load >= lowLoad {
		g.lowStreak = 0
	}
	switch {
	case g.lowStreak >= lowLoadIntervals:
		g.threads = 1
	case g.threads < g.all && load >= busyShare*float64(g.threads):
		g.threads = max(1, g.all/4)
		g.idle, g.idleKnown = g.idleTime()
		if !g.idleKnown || (known && float64(g.idle-before)/elapsed >= spareCPUs) {
			g.threads = g.all
		}
	}
}

// machineIdleTime returns the sum of all CPUs' idle time; see proc_uptime(5).
func machineIdleTime() (time.Duration, bool) {
	text, _ := os.ReadFile("/proc/uptime")
	_, idle, _ := strings.Cut(strings.TrimSpace(string(text)), " ")
	seconds, err := strconv.ParseFloat(idle, 64)
	return time.Duration(seconds * float64(time.Second)), err == nil
}
