package heap

import (
	"runtime/debug"
	"sync/atomic"
	"time"
)

const (
	// compactGCPercent replaces defaultGCPercent after [Compact].
	compactGCPercent = 20
	// releaseDelay is how long the allocation rate must be low before memory is
	// returned.
	releaseDelay = time.Second
)

var (
	compact atomic.Bool
	// released is the live heap after memory was last returned, in bytes.
	released atomic.Uint64
	// releasing is true while a goroutine waits to return memory.
	releasing atomic.Bool
	// settled tells the next collection that a burst is over, although the average
	// rate since the last one may still be high.
	settled atomic.Bool
)

// Compact keeps a large heap close to its live size. It suits the agent: its
// tables have few pointers, so collecting them often is cheap. Bursts such as a
// full sync are the exception; see burst.go.
func Compact() { compact.Store(true) }

// releaseWhenSettled returns unused memory to the OS after a burst, or after the
// heap has changed in size. The runtime would wait for its next collection, up to
// two minutes, and then return the memory slowly.
func releaseWhenSettled(live uint64, burst bool) {
	last := released.Load()
	resized := max(live, last)-min(live, last) >= max(minGarbage, last/10)
	if !compact.Load() || (!resized && !burst) || releasing.Swap(true) {
		return
	}
	go func() {
		defer releasing.Store(false)
		for meter := newRateMeter(); ; {
			time.Sleep(releaseDelay)
			if meter.read() < burstRate/2 {
				break
			}
		}
		settled.Store(true)
		debug.FreeOSMemory()
		released.Store(liveBytes())
	}()
}
