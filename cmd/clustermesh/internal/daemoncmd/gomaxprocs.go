//go:build linux && !client

package daemoncmd

import (
	"context"
	"runtime"
	"time"

	"causeway/internal/wait"
	"causeway/internal/wait/cputime"
)

// Each small task of an agent, and each packet in a transit process, passes
// through several goroutines. With GOMAXPROCS above 1, the runtime wakes a thread
// for each handoff, which costs more than the work itself, especially on VMs. So
// these processes use one CPU until their load needs more.
const (
	// loadInterval is the sampling interval. On one CPU, a sample starts only after
	// sampleAfter of CPU time. A burst is confined to one CPU for about their sum.
	loadInterval, sampleAfter = 100 * time.Millisecond, 20 * time.Millisecond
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
		p.now = p.all
		p.idle = 0
	case load >= lowLoad:
		p.idle = 0
	default:
		p.idle++
		if p.idle >= idleSamples {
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
	for {
		if p.now == 1 {
			cputime.Await(ctx.Done(), sampleAfter)
		}
		at := time.Now()
		used := cputime.Used()
		if !wait.Sleep(ctx, loadInterval) {
			return
		}
		before := p.now
		if n := p.sample(float64(cputime.Used()-used) / float64(time.Since(at))); n != before {
			runtime.GOMAXPROCS(n)
		}
	}
}
