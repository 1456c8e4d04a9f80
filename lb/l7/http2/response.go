package http2

import (
	"slices"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/balance"
)

// answerHead handles a backend's headers or trailers of the given size. It may
// change fields.
func (s *stream) answerHead(b *batch, fields []hpack.HeaderField, size int, last bool) {
	if size > longHead {
		if !s.extra.reserve(s.c, size) {
			s.local(b, answerTooLarge)
			return
		}
		s.long = true
	}
	if s.route != nil && s.route.timeouts.Idle > 0 {
		s.timers.moved = time.Now()
	}
	if s.downEnd {
		s.broken(b)
		return
	}
	if s.committed {
		s.answerTrailers(b, last, fields)
		return
	}
	status, length, grpc := parseAnswer(fields)
	switch {
	case status == 0, status == 101, status < 200 && last:
		s.broken(b)
		return
	case status < 200:
		s.c.mu.Lock()
		s.c.sendHeaders(s.id, fields, false)
		s.c.mu.Unlock()
		b.touch(&s.c.conn)
		return
	}
	failed := status >= 502 && status <= 504 || last && grpc == 14
	s.outcome = balance.Success
	if failed {
		s.outcome = balance.Failure
	}
	if (failed || s.route != nil) && s.retryAnswer(b, fields, status, last && grpc == 14) {
		return
	}
	bodyless := s.req.method == "HEAD" || status == 204 || status == 304
	if bodyless {
		length = 0
	}
	if last && length > 0 {
		s.broken(b)
		return
	}
	s.answerLength = length
	s.timers.tryUntil = time.Time{}
	s.record.Status, s.record.GRPC = status, grpc
	if !last {
		s.record.GRPC = -1
	}
	s.committed, s.body.replayable = true, false
	s.body.discardSent()
	fields = edit(fields, s.plan().ResponseEdits())
	if s.long {
		s.downHead, s.downEnd = slices.Clone(fields), last
		if last {
			s.ofBackendEnded(b)
		}
		s.pumpDown(b, nil)
		return
	}
	s.c.mu.Lock()
	s.c.sendHeaders(s.id, fields, last)
	if last {
		s.c.over(s)
	}
	s.c.mu.Unlock()
	b.touch(&s.c.conn)
	if last {
		s.downEnd = true
		s.ofBackendEnded(b)
		s.answered(b)
	}
}

// ofBackendEnded frees the backend's stream slot once both directions have ended.
func (s *stream) ofBackendEnded(b *batch) {
	if s.upEnd {
		s.release(b)
	}
}

func (s *stream) answerTrailers(b *batch, last bool, fields []hpack.HeaderField) {
	if !last || !validTrailers(fields) || s.answerLength >= 0 && s.answerGot != s.answerLength {
		s.broken(b)
		return
	}
	for i := range fields {
		if fields[i].Name == "grpc-status" {
			s.record.GRPC = grpcStatus(fields[i].Value)
		}
	}
	if s.record.GRPC == 14 {
		s.outcome = balance.Failure
	}
	s.downEnd = true
	if s.down.size == 0 && !s.long {
		s.downTrailers = fields // It is sent at once.
	} else {
		s.downTrailers = slices.Clone(fields)
	}
	s.ofBackendEnded(b)
	s.pumpDown(b, nil)
}

// broken ends an attempt whose backend violated the protocol.
func (s *stream) broken(b *batch) {
	s.drop(b, codeProtocol)
	s.outcome = balance.Failure
	s.local(b, broken)
}
