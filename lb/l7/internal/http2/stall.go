package http2

import (
	"time"

	"causeway/lb/l7/exchange"
)

// stall tracks how long a stream has waited for its client.
type stall struct {
	since time.Duration // since the request's start; 0 while not waiting
	bytes int64         // of both bodies at that time
}

// stalled reports whether the client has exceeded Limits.StallTimeout, or is below
// the plan's minimum rate. gRPC is exempt, because its streams pause and apply
// backpressure by design. mu is held.
func (s *stream) stalled(now time.Time) bool {
	limit := s.c.limits.StallTimeout
	if (limit <= 0 && !s.plan().HasMinRate()) || s.req.grpc || s.awaited != nil {
		return false
	}

	forBody := !s.committed && !s.clientEnd && s.body.sent == len(s.body.buf)
	forWindow := s.committed && (s.down.size > 0 || s.downHead != nil || s.downEnd)
	age := max(now.Sub(s.record.Began), 1)
	bytes := s.bodyReceived + s.record.Out
	switch {
	case s.tooSlow(forBody, forWindow, now):
		return true
	case limit <= 0, !forBody && !forWindow:
		s.stall = stall{}
	case s.stall.since == 0 || s.stall.bytes != bytes:
		s.stall = stall{age, bytes}
	default:
		return age-s.stall.since > limit
	}
	return false
}

// tooSlow samples what the stream is waiting for, and reports whether the client has
// fallen below the minimum rate.
func (s *stream) tooSlow(forBody, forWindow bool, now time.Time) bool {
	p := s.plan()
	if !p.HasMinRate() {
		return false
	}
	// A client that expects 100 Continue is waiting for the backend at first.
	forBody = forBody && (s.bodyReceived > 0 || !exchange.ExpectsContinue(&s.req))
	upload := p.AwaitUpload(forBody, s.bodyReceived)
	download := p.AwaitDownload(forWindow, s.record.Out)
	return (forBody && now.After(upload)) || (forWindow && now.After(download))
}

// failStalled ends a stream whose body makes no progress.
func (s *stream) failStalled(b *batch, ending exchange.Ending) {
	s.outcome = s.judge(ending).Outcome
	s.stall = stall{}
	s.fail(b, bodyTimedOut)
}
