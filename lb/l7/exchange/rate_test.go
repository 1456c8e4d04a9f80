package exchange

import (
	"testing"
	"time"
)

func TestMinRateCountsOnlyTheWaitsForTheClient(t *testing.T) {
	m := minRate{perSecond: 100, grace: 5 * time.Second}
	start := time.Unix(1000, 0)
	for _, step := range []struct {
		what     string
		at       time.Duration
		waiting  bool
		bytes    int64
		deadline time.Duration // 0: none
	}{
		{"the grace period", 0, true, 0, 5 * time.Second},
		{"a wakeup does not restart it", time.Second, true, 10, 5 * time.Second},
		{"the backend's turn", 2 * time.Second, false, 10, 0},
		{"the rest of the grace period", time.Minute, true, 10, 63 * time.Second},
		{"bytes earn time", 61 * time.Second, true, 1000, 68 * time.Second},
		{"no overflow", 62 * time.Second, true, 1 << 62, 58*time.Second + 1<<30*time.Second},
	} {
		var want time.Time
		if step.deadline > 0 {
			want = start.Add(step.deadline)
		}
		if got := m.deadline(&m.upload, step.waiting, step.bytes, start.Add(step.at)); !got.Equal(want) {
			t.Errorf("%s: got %v, want %v", step.what, got, want)
		}
	}
}
