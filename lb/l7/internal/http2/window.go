package http2

import (
	"sync/atomic"
	"time"
)

const (
	// maxExtraPerStream limits the extra window of one body.
	//
	// Bodies from distant clients and backends get an extra window. Response headers over
	// 64 KiB are charged to the same budgets.
	maxExtraPerStream = 16 << 20
	// maxExtraPerClient limits the extra windows of one client connection, and
	// maxExtraTotal those of all clients. That much more may be buffered for
	// clients that stop reading.
	maxExtraPerClient, maxExtraTotal = 32 << 20, 256 << 20
	// maxUploadTotal is maxExtraTotal for requests, whose other limits are the
	// same. Their budgets are separate, so that clients from outside cannot use
	// up those of responses.
	maxUploadTotal = 128 << 20
	// targetRate is the target throughput of one body, in bytes per second.
	// Multiplied by the sender's RTT, it gives the window needed.
	targetRate = 400 << 20
	// windowGrowth is the factor by which a window grows in one step.
	windowGrowth = 16
	// windowUpdateThreshold bytes trigger a window update however large the
	// window is, so that the sender need not wait.
	windowUpdateThreshold = 256 << 10
)

// extraTotal and uploadTotal are the sums of the extra windows of all responses
// and of all requests, in bytes.
var extraTotal, uploadTotal atomic.Int64

// lowRTT is the RTT below which the default window suffices.
const lowRTT = time.Second * defaultWindow / targetRate

// growth is the part of a stream's flow-control window that exceeds streamWindow,
// for a distant sender. It is taken from the client connection's budget and the
// global one.
type growth struct {
	size int
	// updated is the time of the last window update to the sender, or else of
	// the first forwarded data, relative to the request's start.
	updated time.Duration
}

// target returns the size to aim for at a window update. The window grows if the
// receiver consumed the data within one RTT, because the window is then the
// bottleneck, not the receiver. now is relative to the request's start.
func (w *growth) target(base int, rtt, now time.Duration) int {
	took := now - w.updated
	w.updated = now
	if took <= rtt {
		return windowGrowth*(base+w.size) - base
	}
	return w.size
}

// updateDue reports whether owed bytes are enough for a window update.
func (w *growth) updateDue(base, owed int) bool {
	return owed >= min((base+w.size)/2, windowUpdateThreshold)
}

// usefulExtra returns the largest extra window that a sender at rtt can use.
func usefulExtra(base int, rtt time.Duration) int {
	return int(min(targetRate*rtt.Seconds()-float64(base), maxExtraPerStream))
}

// extraWindow is the growth of a response's window.
type extraWindow struct{ growth }

// resize sets the size, within the limits, and returns the change. It can shrink
// the window by at most owed. started means that response data has arrived.
func (w *extraWindow) resize(c *client, rtt time.Duration, size, owed int, started bool) int {
	size = min(size, usefulExtra(streamWindow(c.limits), rtt))
	if size <= 0 && w.size == 0 {
		return 0
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	// A stream may take half of the remainder, so that shares converge.
	others := c.extraWindow - w.size
	all := int(extraTotal.Load()) - w.size
	size = min(size, (maxExtraPerClient-others)/2, (maxExtraTotal-all)/2)
	if !started {
		// Streams without any response data leave half for those that need it.
		size = min(size, maxExtraPerClient/2-others)
	}

	size = max(size, w.size-owed, 0)
	change := size - w.size
	w.add(c, change)
	c.peakExtraWindow = max(c.peakExtraWindow, size)
	return change
}

// inherit gives a new stream the window that its client's large responses have
// reached, and returns the change.
func (w *extraWindow) inherit(c *client, rtt time.Duration) int {
	if rtt < lowRTT {
		return 0
	}
	c.mu.Lock()
	size := c.peakExtraWindow
	c.mu.Unlock()
	if size == 0 {
		return 0
	}
	return w.resize(c, rtt, size, 0, false)
}

// reserve charges a large header block to the budgets, until the stream ends.
// It returns false if either is exhausted.
func (w *extraWindow) reserve(c *client, n int) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.extraWindow+n > maxExtraPerClient || int(extraTotal.Load())+n > maxExtraTotal {
		return false
	}
	w.add(c, n)
	return true
}

// release returns the window to the budgets. c.mu must be held.
func (w *extraWindow) release(c *client) { w.add(c, -w.size) }

// add changes the size and charges the budgets. c.mu must be held.
func (w *extraWindow) add(c *client, n int) {
	w.size += n
	c.extraWindow += n
	extraTotal.Add(int64(n))
}

// uploadWindow is the growth of a request's window.
type uploadWindow struct{ growth }

// resize is like extraWindow.resize.
func (w *uploadWindow) resize(c *client, rtt time.Duration, size, owed int) int {
	size = min(size, usefulExtra(streamWindow(c.limits), rtt))
	if size <= 0 && w.size == 0 {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	others := c.uploadWindow - w.size
	all := int(uploadTotal.Load()) - w.size
	size = min(size, (maxExtraPerClient-others)/2, (maxUploadTotal-all)/2)
	change := max(size, w.size-owed, 0) - w.size
	w.add(c, change)
	return change
}

// release returns the window to the budgets.
func (w *uploadWindow) release(c *client) {
	if w.size > 0 {
		c.mu.Lock()
		defer c.mu.Unlock()
		w.add(c, -w.size)
	}
}

// add changes the size and charges the budgets. c.mu must be held.
func (w *uploadWindow) add(c *client, n int) {
	w.size += n
	c.uploadWindow += n
	uploadTotal.Add(int64(n))
}
