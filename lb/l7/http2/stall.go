package http2

import (
	"time"

	"causeway/lb/l7/balance"
)

// stall tracks how long a stream has waited for its client.
type stall struct {
	since time.Duration // since the request's start; 0 while not waiting
	bytes int64         // of both bodies at that time
}

// stalled reports whether the client has exceeded Limits.StallTimeout. gRPC is
// exempt, because its streams pause and apply backpressure by design. mu is held.
func (s *stream) stalled(now time.Time) bool {
	limit := s.c.limits.StallTimeout
	if limit <= 0 || s.req.grpc {
		return false
	}
	forBody := !s.committed && !s.clientEnd && s.body.sent == len(s.body.buf)
	forWindow := s.committed && (s.down.size > 0 || s.downHead != nil || s.downEnd)
	age, bytes := max(now.Sub(s.record.Began), 1), s.bodyReceived+s.record.Out
	switch {
	case !forBody && !forWindow:
		s.stall = stall{}
	case s.stall.since == 0 || s.stall.bytes != bytes:
		s.stall = stall{age, bytes}
	default:
		return age-s.stall.since > limit
	}
	return false
}

// failStalled ends a stalled stream without blaming its backend.
func (s *stream) failStalled(b *batch) {
	s.outcome, s.stall = balance.Neutral, stall{}
	s.fail(b, bodyTimedOut)
}
