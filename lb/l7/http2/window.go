package http2

import (
	"sync/atomic"
	"time"
)

const (
	// widestStream limits the extra window of one response.
	widestStream = 16 << 20
	// widestClient limits the extra windows of one client connection, and
	// widestAll those of all clients. That much more may be buffered for
	// clients that stop reading.
	widestClient, widestAll = 32 << 20, 256 << 20
	// widestRate is the target throughput of one response, in bytes per second.
	// Multiplied by the backend's RTT, it gives the window needed.
	widestRate = 400 << 20
	// leap is the factor by which a window grows in one step.
	leap = 16
	// mostOwed bytes trigger a window update however large the window is, so
	// that the backend need not wait.
	mostOwed = 256 << 10
)

// wideNow is the sum of all extra windows, in bytes.
var wideNow atomic.Int64

// adjust returns the change to a backend's window after the client has consumed
// owed bytes. The window grows if that took at most one RTT, because the window
// is then the bottleneck, not the client.
func (s *stream) adjust(owed int) int {
	now := s.moved.Sub(s.record.Began)
	took := now - s.gaveBack
	s.gaveBack = now
	more := s.downMore
	if usual := streamWindow(s.c.limits); took <= time.Duration(s.up.trip.Load()) {
		more = leap*(usual+more) - usual
	}
	return s.widen(more, owed)
}

// widen sets the backend's extra window to more, within the limits, and returns
// the change. It can shrink the window by at most owed.
func (s *stream) widen(more, owed int) int {
	c := s.c
	far := int(widestRate * time.Duration(s.up.trip.Load()) / time.Second)
	more = min(more, widestStream, far-streamWindow(c.limits))
	if more <= 0 && s.downMore == 0 {
		return 0
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	// A stream may take half of the remainder, so that shares converge.
	others, all := c.wide-s.downMore, int(wideNow.Load())-s.downMore
	more = min(more, (widestClient-others)/2, (widestAll-all)/2)
	if s.answerGot == 0 {
		// Streams without any response data leave half for those that need it.
		more = min(more, widestClient/2-others)
	}
	more = max(more, s.downMore-owed, 0)
	change := more - s.downMore
	c.wide += change
	wideNow.Add(int64(change))
	s.downMore = more
	c.wont = max(c.wont, more)
	return change
}

// beginWide gives a new stream the window that its client's large responses
// have reached.
func (s *stream) beginWide(b *batch) {
	if s.up.trip.Load() < int64(nearby) {
		return
	}
	s.c.mu.Lock()
	wont := s.c.wont
	s.c.mu.Unlock()
	if wont == 0 {
		return
	}
	if more, id := s.widen(wont, 0), s.upID; more > 0 {
		s.up.queueControlFrame(b, func(o []byte) []byte { return appendWindow(o, id, more) })
	}
}

// nearby is the RTT below which the default window suffices.
const nearby = time.Second * defaultWindow / widestRate

// narrow returns the stream's extra window to the budgets. The client's lock
// must be held.
func (s *stream) narrow() {
	s.c.wide -= s.downMore
	wideNow.Add(-int64(s.downMore))
	s.downMore = 0
}
