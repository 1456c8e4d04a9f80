package heap

import (
	"math"
	"testing"
)

func TestBurstPercent(t *testing.T) {
	const MiB, unlimited = 1 << 20, math.MaxUint64
	for _, c := range []struct {
		live, free  uint64
		usual, want int
	}{
		{0, unlimited, 400, 400}, {32 * MiB, unlimited, 50, 100}, {96 * MiB, unlimited, 20, 50},
		{1000 * MiB, unlimited, 20, 35}, {1000 * MiB, 100 * MiB, 20, 25}, {1000 * MiB, 0, 20, 20},
	} {
		if got := burstPercent(c.usual, c.live, c.free); got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
