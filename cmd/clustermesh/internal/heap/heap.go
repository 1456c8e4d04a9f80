// Package heap, when imported, makes garbage collection infrequent while the
// heap is small.
//
// Doing this in main would be too late: package initialization allocates enough
// to trigger a GC cycle, which accounts for a seventh of the startup cost. Go
// initializes packages in import path order, subject to dependencies, so this
// package runs early as long as it depends on no large module.
package heap

import (
	"os"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"sync/atomic"

	"causeway/internal/memlimit"
)

// minGarbage is the number of bytes that may be allocated between collections,
// however small the heap. Go's default equals the live heap, so the many agents
// with small tables would collect every few MiB.
const minGarbage = 16 << 20

// defaultGCPercent is Go's default, which applies to large heaps.
const defaultGCPercent = 100

// These replace defaultGCPercent and minGarbage after [Frugal].
const (
	frugalGCPercent = 50
	frugalGarbage   = 12 << 20
)

var frugal atomic.Bool

// Frugal halves the garbage that a large heap may accumulate. It suits a process
// that holds much and allocates little, as a gateway with many routes does.
func Frugal() { frugal.Store(true) }

func init() { collectRarely() }

// collectRarely delays the collection of a small heap until it has minGarbage
// bytes of garbage. An explicit GOGC takes precedence, and GOMEMLIMIT always
// applies.
func collectRarely() {
	if os.Getenv("GOGC") == "" {
		(&collector{percent: defaultGCPercent}).adapt()
	}
}

// collector adapts Go's GC percentage to the heap after each collection.
type collector struct {
	percent int
	rate    rateMeter
}

func (c *collector) adapt() {
	live := liveBytes()
	usual := gcPercent(live)
	wanted := usual
	rate := c.rate.read()
	over := settled.Swap(false)
	if before := allowance.Load(); before > 0 {
		now := before
		if !over {
			now = allowanceAt(rate)
			allowance.CompareAndSwap(before, now)
		}
		wanted = idlePercent(usual, now)
	}
	if compact.Load() && rate >= burstRate && !over {
		_, free := memlimit.Read(os.DirFS("/"))
		wanted = burstPercent(usual, live, free)
	}
	releaseWhenSettled(live, wanted > usual)
	if wanted != c.percent {
		c.percent = wanted
		debug.SetGCPercent(wanted)
	}
	// The next collection frees this unreferenced object.
	runtime.AddCleanup(new(*collector), (*collector).adapt, c)
}

func liveBytes() uint64 { return readMetric("/gc/heap/live:bytes") }

func readMetric(name string) uint64 {
	sample := []metrics.Sample{{Name: name}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

// gcPercent returns the GC percentage for a live heap of the given size in bytes.
func gcPercent(live uint64) int {
	const leastHeap = 4 << 20 // Go's minimum heap size, in bytes
	least := uint64(defaultGCPercent)
	garbage := uint64(minGarbage)
	if frugal.Load() {
		least = frugalGCPercent
		garbage = frugalGarbage
	}
	if compact.Load() {
		least = compactGCPercent
	}
	return int(max(garbage*defaultGCPercent/max(live, leastHeap), least))
}
