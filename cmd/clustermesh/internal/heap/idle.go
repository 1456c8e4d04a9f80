package heap

import (
	"context"
	"os"
	"runtime/debug"
	"sync/atomic"
	"time"

	"causeway/internal/wait"
)

// An idle process fills its garbage allowance too, only slowly, and the allowance
// is then most of its memory. So the allowance follows the allocation rate.
const (
	// idleCycle is the least time between the collections of a reduced allowance.
	idleCycle = 20 * time.Second
	// idleGarbage is the smallest replacement of minGarbage.
	idleGarbage = 2 << 20
	// trimInterval is the time over which a falling rate is measured. A rising one
	// shows at the next collections.
	trimInterval = 10 * time.Second
	// trimPause limits forced collections under an intermittent load.
	trimPause = time.Minute
)

// allowance replaces minGarbage while [TrimWhenIdle] runs, and is otherwise 0.
var allowance atomic.Uint64

// allowanceAt returns the allowance for a rate in bytes per second.
func allowanceAt(rate float64) uint64 {
	return uint64(min(max(rate*idleCycle.Seconds(), idleGarbage), minGarbage))
}

// idlePercent scales the usual GC percentage to an allowance.
func idlePercent(usual int, allowance uint64) int {
	return max(int(uint64(usual)*allowance/minGarbage), compactGCPercent)
}

// TrimWhenIdle keeps the heap close to its live size whenever the process
// allocates little, until ctx ends.
func TrimWhenIdle(ctx context.Context) {
	if os.Getenv("GOGC") != "" {
		return
	}
	allowance.Store(minGarbage)
	defer allowance.Store(0)
	var trimmed time.Time
	for meter := newRateMeter(); wait.Sleep(ctx, trimInterval); {
		wanted := allowanceAt(meter.read())
		usual := gcPercent(liveBytes())
		if time.Since(trimmed) < trimPause || 2*idlePercent(usual, wanted) > idlePercent(usual, allowance.Load()) {
			continue
		}
		trimmed = time.Now()
		allowance.Store(wanted)
		settled.Store(true)
		debug.FreeOSMemory()
	}
}
