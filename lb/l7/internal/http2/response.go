package http2

import (
	"slices"
	"time"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
)

// handleResponseHeaders handles a backend's headers or trailers of the given
// size. It may change fields.
func (s *stream) handleResponseHeaders(b *batch, fields []hpack.HeaderField, size int, last bool) {
	if size > largeHeaders {
		if !s.extra.reserve(s.c, size) {
			s.fail(b, responseTooLarge)
			return
		}
		s.largeHeaders = true
	}

	if s.translated || (s.route != nil && s.route.timeouts.Idle > 0) {
		s.timers.lastProgress = time.Now()
	}

	if s.downEnd {
		s.protocolError(b)
		return
	}
	if s.committed {
		s.handleResponseTrailers(b, last, fields)
		return
	}

	status, length, grpc := parseResponse(fields)
	switch {
	case status == 0, status == 101, status < 200 && last:
		// HTTP/2 has no 101, and an interim response cannot end a stream (RFC 9113, 8.1
		// and 8.6).
		s.protocolError(b)
		return
	case status < 200:
		s.expectsContinue = s.expectsContinue && status != 100
		s.c.mu.Lock()
		s.c.sendHeaders(s.id, fields, false)
		s.c.mu.Unlock()
		b.add(&s.c.conn)
		return
	}

	j := s.judgeResponse(status, grpc)
	s.outcome = j.Outcome
	if j.Outcome != balance.Success || !last {
		s.attempt.Responded(j.Outcome, !last)
	}

	if j.Retry != exchange.NoRetry && s.retryResponse(b, fields) {
		return
	}

	// These responses may declare a length, but have no body.
	declared := length
	bodyless := s.req.method == "HEAD" || status == 204 || status == 304
	if bodyless {
		length = 0
	}

	if last && length > 0 {
		s.protocolError(b)
		return
	}

	s.responseLength = length
	s.timers.tryDeadline = time.Time{}
	s.record.Status = status
	s.record.GRPC = grpc
	if !last {
		s.record.GRPC = -1
	}

	switch {
	case s.c.x.AtBackend():
		fields = slices.DeleteFunc(fields, isDenialMark) // It is the application's.
	case status == forbidden.status, grpc == forbidden.grpc:
		s.record.DeniedAtBackend = slices.ContainsFunc(fields, isDenialMark)
	}

	// The client gets this response, so no retry needs the request body.
	s.committed = true
	s.body.replayable = false
	s.body.discardSent()
	if s.plan().Inspects() && s.receive(b, fields, declared, last) {
		return
	}

	fields = edit(fields, s.plan().ResponseEdits())
	if s.largeHeaders {
		s.downHead = slices.Clone(fields)
		s.downEnd = last
		if last {
			s.releaseIfRequestSent(b)
		}
		s.pumpDown(b, nil)
		return
	}

	s.c.mu.Lock()
	s.c.sendHeaders(s.id, fields, last)
	if last {
		s.c.endResponse(s)
	}
	s.c.mu.Unlock()

	b.add(&s.c.conn)
	if last {
		s.downEnd = true
		s.releaseIfRequestSent(b)
		s.completeResponse(b)
	}
}

func isDenialMark(f hpack.HeaderField) bool {
	return f.Name == exchange.DenialHeader && f.Value == exchange.DenialValue
}

// releaseIfRequestSent frees the backend's stream slot once both directions
// have ended.
func (s *stream) releaseIfRequestSent(b *batch) {
	if s.upEnd {
		s.releaseUpstream(b)
	}
}

func (s *stream) handleResponseTrailers(b *batch, last bool, fields []hpack.HeaderField) {
	if !last || !validTrailers(fields) || (s.responseLength >= 0 && s.responseReceived != s.responseLength) {
		s.protocolError(b)
		return
	}

	s.noteTrailers(fields)
	s.downEnd = true
	if s.down.size == 0 && !s.largeHeaders && !s.plan().Compresses() {
		s.downTrailers = fields // It is sent at once.
	} else {
		s.downTrailers = slices.Clone(fields)
	}
	s.releaseIfRequestSent(b)
	s.deliver(b, nil)
}

// noteTrailers takes the final status of a gRPC call.
func (s *stream) noteTrailers(fields []hpack.HeaderField) {
	for i := range fields {
		if fields[i].Name == "grpc-status" {
			s.record.GRPC = grpcStatus(fields[i].Value)
			s.outcome = s.judgeResponse(s.record.Status, s.record.GRPC).Outcome
		}
	}
}

// protocolError ends an attempt whose backend violated the protocol.
func (s *stream) protocolError(b *batch) {
	s.resetUpstream(b, codeProtocol)
	s.conclude(b, exchange.Malformed)
}
