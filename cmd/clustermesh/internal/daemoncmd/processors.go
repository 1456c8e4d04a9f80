//go:build linux && !client

package daemoncmd

import (
	"context"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// An agent does many small things, each of which goes through several goroutines, and so does each packet through a transit process. On several processors
// Go's runtime wakes a thread for each of them, which costs more than what is to be done, most of all on virtual machines. So such a process has one
// processor while that is enough, and all when there is much to do.
const (
	// loadInterval is how often the load is looked at: so long may much work be on one processor.
	loadInterval = 100 * time.Millisecond
	// muchLoad is the share of one processor from which on there are all, and littleLoad that below which it is one again, after calmLooks in a row.
	muchLoad, littleLoad = 0.5, 0.25
	calmLooks            = 20
)

// processors decides on how many processors goroutines run.
type processors struct {
	all, now int
	calm     int
}

// look takes the load of the last interval, in processors, and returns how many there shall be.
func (p *processors) look(load float64) int {
	switch {
	case load >= muchLoad:
		p.now, p.calm = p.all, 0
	case load >= littleLoad:
		p.calm = 0
	default:
		if p.calm++; p.calm >= calmLooks {
			p.now = 1
		}
	}
	return p.now
}

// followLoad gives this process as many processors as its load takes until ctx ends, and then all again.
func followLoad(ctx context.Context) {
	all := runtime.GOMAXPROCS(0)
	if all == 1 {
		return
	}
	defer runtime.GOMAXPROCS(all)
	p := processors{all: all, now: all}
	tick := time.NewTicker(loadInterval)
	defer tick.Stop()
	at, used := time.Now(), processorTime()
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		now, use := time.Now(), processorTime()
		before := p.now
		if n := p.look(float64(use-used) / float64(now.Sub(at))); n != before {
			runtime.GOMAXPROCS(n)
		}
		at, used = now, use
	}
}

// processorTime is what this process has used so far.
func processorTime() time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_PROCESS_CPUTIME_ID, &t); err != nil {
		return 0 // it cannot fail for the own process
	}
	return time.Duration(t.Nano())
}
