//go:build linux && !client

package daemoncmd

import (
	"context"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// Each small task of an agent, and each packet in a transit process, passes
// through several goroutines. With GOMAXPROCS above 1, the runtime wakes a thread
// for each handoff, which costs more than the work itself, especially on VMs. So
// these processes use one CPU until their load needs more.
const (
	// loadInterval is the sampling interval, and so the longest time that a burst is
	// confined to one CPU.
	loadInterval = 100 * time.Millisecond
	// The process uses all CPUs once its load reaches highLoad of one CPU. It
	// returns to one after idleSamples consecutive samples below lowLoad.
	highLoad, lowLoad = 0.5, 0.25
	idleSamples       = 20
)

// cpuScaler chooses GOMAXPROCS.
type cpuScaler struct {
	all, now int
	idle     int
}

// sample takes the last interval's load, in CPUs, and returns the new GOMAXPROCS.
func (p *cpuScaler) sample(load float64) int {
	switch {
	case load >= highLoad:
		p.now, p.idle = p.all, 0
	case load >= lowLoad:
		p.idle = 0
	default:
		if p.idle++; p.idle >= idleSamples {
			p.now = 1
		}
	}
	return p.now
}

// adaptGOMAXPROCS adapts GOMAXPROCS to the load until ctx ends, and then restores it.
func adaptGOMAXPROCS(ctx context.Context) {
	all := runtime.GOMAXPROCS(0)
	if all == 1 {
		return
	}
	defer runtime.GOMAXPROCS(all)
	p := cpuScaler{all: all, now: all}
	tick := time.NewTicker(loadInterval)
	defer tick.Stop()
	at, used := time.Now(), cpuTime()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		now, use := time.Now(), cpuTime()
		before := p.now
		if n := p.sample(float64(use-used) / float64(now.Sub(at))); n != before {
			runtime.GOMAXPROCS(n)
		}
		at, used = now, use
	}
}

// cpuTime returns the CPU time that this process has used.
func cpuTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t); err != nil {
		return 0 // cannot fail for the calling process
	}
	return time.Duration(t.Nano())
}
