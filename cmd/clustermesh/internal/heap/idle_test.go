package heap

import "testing"

func TestGarbageFollowsAllocationRate(t *testing.T) {
	for _, c := range []struct {
		what string
		live uint64
		rate float64
		want int
	}{
		{"idle", 8 << 20, 0, 25},
		{"light load", 8 << 20, 256 << 10, 62},
		{"busy", 8 << 20, 1 << 20, 200},
		{"large and idle", 1 << 30, 0, 20},
		{"large and busy", 1 << 30, 1 << 30, 100},
	} {
		if got := idlePercent(gcPercent(c.live), allowanceAt(c.rate)); got != c.want {
			t.Errorf("%s: %d %%, want %d", c.what, got, c.want)
		}
	}
}
