package heap

import (
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"testing"
	"time"
)

func TestGCPercent(t *testing.T) {
	const MiB = 1 << 20
	for _, c := range []struct {
		live uint64
		want int
	}{{0, 400}, {4 * MiB, 400}, {8 * MiB, 200}, {16 * MiB, 100}, {1 << 40, 100}} {
		if got := gcPercent(c.live); got != c.want {
			t.Errorf("%d MiB: %d %%, want %d", c.live/MiB, got, c.want)
		}
	}
}

func TestFrugal(t *testing.T) {
	Frugal()
	defer frugal.Store(false)
	if small, large := gcPercent(8<<20), gcPercent(1<<30); small != 150 || large != 50 {
		t.Errorf("8 MiB: %d %%, want 150; 1 GiB: %d %%, want 50", small, large)
	}
}

func TestCompact(t *testing.T) {
	Compact()
	defer compact.Store(false)
	if small, large := gcPercent(8<<20), gcPercent(1<<30); small != 200 || large != 20 {
		t.Errorf("8 MiB: %d %%, want 200; 1 GiB: %d %%, want 20", small, large)
	}
}

// A large heap is collected by Go's default rule, and a small one after 16 MiB of
// garbage, as the heap grows and shrinks.
func TestCollectRarely(t *testing.T) {
	t.Setenv("GOGC", "")
	debug.SetGCPercent(defaultGCPercent) // The runtime has read the variable already.
	collectRarely()
	for range 2 {
		held := make([]byte, 64<<20)
		awaitGarbage(t, "with 64 MiB held", func(live, garbage uint64) bool { return live > 64<<20 && garbage < live+minGarbage })
		runtime.KeepAlive(held)
		awaitGarbage(t, "with little held", func(live, garbage uint64) bool { return live < 32<<20 && garbage > minGarbage*3/4 })
	}
}

// awaitGarbage collects until the live heap and its garbage allowance have the
// expected sizes.
func awaitGarbage(t *testing.T, when string, ok func(live, garbage uint64) bool) {
	t.Helper()
	heap := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/goal:bytes"}}
	var live, goal uint64
	for end := time.Now().Add(10 * time.Second); time.Now().Before(end); time.Sleep(time.Millisecond) {
		runtime.GC()
		metrics.Read(heap)
		live, goal = heap[0].Value.Uint64(), heap[1].Value.Uint64()
		if ok(live, goal-live) {
			return
		}
	}
	t.Errorf("%s: a heap of %d KiB is collected at %d KiB", when, live>>10, goal>>10)
}
