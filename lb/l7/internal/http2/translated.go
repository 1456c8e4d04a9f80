package http2

import (
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
)

// This file has the rules for a stream without a router whose port has HTTP/1
// backends. relay.go carries it, as it does a routed one.

// continueWait is how long a client waits for 100 Continue from the backend
// before the proxy sends it.
const continueWait = time.Second

// beginTranslated returns the failure of a request that HTTP/1 cannot carry, or nil.
func (s *stream) beginTranslated() *failure {
	switch {
	case s.req.grpc:
		return noGRPC
	case !s.req.routable():
		return badRequest
	}
	s.translated = true
	s.req.oneHost = true
	s.expectsContinue = !s.clientEnd && exchange.ExpectsContinue(&s.req)
	s.timers.lastProgress = s.record.Began
	return nil
}

// sweepUpload runs while a backend waits for the rest of a request.
func (s *stream) sweepUpload(b *batch, now time.Time) {
	if !s.translated || s.clientEnd || s.committed || s.relay == nil || s.unsent() {
		return
	}
	// As for HTTP/1 clients, the attempt's timeout starts at the end of the request.
	s.timers.beginAttempt(s.record.Port, nil)
	if s.expectsContinue && s.bodyReceived == 0 && now.Sub(s.record.Began) >= continueWait {
		s.handleResponseHeaders(b, []hpack.HeaderField{{Name: ":status", Value: "100"}}, 0, false)
	}
}

// bodyIdle reports whether either body has exceeded the port's idle timeout.
// HTTP/1 has no other liveness check.
func (s *stream) bodyIdle(now time.Time) bool {
	if !s.translated || (s.clientEnd && !s.committed) {
		return false
	}
	limit := s.record.Port.Route().Options.IdleTimeout
	return limit > 0 && now.Sub(s.timers.lastProgress) > limit
}
