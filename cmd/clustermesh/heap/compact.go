package heap

import (
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// compactGCPercent replaces defaultGCPercent after [Compact].
	compactGCPercent = 20
	// releaseDelay is how long there must be no collection before memory is
	// returned.
	releaseDelay = 3 * time.Second
)

var (
	compact atomic.Bool
	// released is the live heap after memory was last returned, in bytes.
	released atomic.Uint64
	// release returns the timer that fires once the heap has settled.
	release = sync.OnceValue(func() *time.Timer {
		return time.AfterFunc(releaseDelay, func() {
			debug.FreeOSMemory()
			released.Store(liveBytes())
		})
	})
)

// Compact keeps a large heap close to its live size. It suits the agent: its
// tables have few pointers, so collecting them often is cheap.
func Compact() { compact.Store(true) }

// releaseWhenSettled returns unused memory to the OS after the heap has changed
// in size, as it does in a full sync. The runtime would wait for its next
// collection, up to two minutes, and then return the memory slowly.
func releaseWhenSettled(live uint64) {
	last := released.Load()
	if !compact.Load() || max(live, last)-min(live, last) < max(leastGarbage, last/10) {
		return
	}
	release().Reset(releaseDelay)
}
