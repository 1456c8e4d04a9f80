package latency

import "time"

const (
	// minShrink is the smallest factor by which one response scales a window.
	minShrink = 0.5
	// maxPause is the longest time for which a cluster gets no request, which
	// bounds how late its recovery is noticed. It doubles for a very slow one.
	maxPause = 2 * time.Second
	// calm is the time after shrinking from which a window doubles in each
	// round trip. Until then it grows slowly, as in CUBIC.
	calm = 4 * time.Second
)

// window limits the requests that await a response from a cluster.
type window struct {
	waiting int
	// size is 0 without a limit. With many nodes, one request from each may be
	// too many: below 1, it is the fraction of the time for which one may wait.
	size float64
	// shrunk is when it last shrank, and resume when a pause ends.
	shrunk, resume time.Duration
}

func (w *window) admits(now time.Duration, chance float64) bool {
	switch {
	case w.size == 0:
		return true
	case now >= w.resume+maxPause:
		// Requests that never get a response must not keep the window full.
		w.resume = now
		return true
	case w.size < 1:
		return w.waiting == 0 && now >= w.resume
	}
	return float64(w.waiting)+chance < w.size
}

// shrink scales the window after a bad response. Attempts from before the last
// time do not compound it.
func (w *window) shrink(now time.Duration, a Attempt, factor float64) {
	size := float64(max(1, a.waiting))
	switch {
	case w.size == 0:
		w.size = size * factor
		w.shrunk = now
		w.resume = now
	case a.Began >= w.shrunk:
		w.size = min(w.size, size) * factor
		w.shrunk = now
	}
}

// grow widens the window after a good response, and lifts it once it is far
// above the demand.
func (w *window) grow(now time.Duration, a Attempt) {
	if w.size == 0 {
		return
	}
	if a.Began >= w.shrunk {
		w.size = max(w.size, float64(a.waiting-1)) // Those before it were no queue.
	}
	quiet := min(1, float64(now-w.shrunk)/float64(calm))
	w.size += min(1, w.size) * (0.01 + quiet*quiet)
	if w.size > float64(2*a.waiting+4) {
		w.size = 0
	}
}

// pace starts the pause that follows a response.
func (w *window) pace(now, took time.Duration) {
	w.resume = now
	if w.size == 0 || w.size >= 1 {
		return
	}
	took = max(took, 10*time.Millisecond)
	w.size = max(w.size, float64(took)/float64(maxPause+min(maxPause, 10*took)+took))
	w.resume += time.Duration(float64(took) * (1/w.size - 1))
}
