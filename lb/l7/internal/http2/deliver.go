package http2

import (
	"slices"

	"golang.org/x/net/http2/hpack"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// This file sends a backend's body to the client as the plan says: unchanged,
// compressed, or replaced by an error page.

// receive shows the plan the backend's final headers. It reports whether it has
// responded with an error page. last means that the backend sends no body.
func (s *stream) receive(
	b *batch, fields []hpack.HeaderField, length int64, last bool,
) (replaced bool) {
	p := s.plan()
	head := s.req.method == "HEAD"
	if last && !head {
		length = 0
	}

	response := exchange.Response{
		Endpoint: s.endpoint, Status: s.record.Status, Length: length, Head: head,
	}
	page, replaced := p.Receive(response, func(name string) (value []byte) {
		for i := range fields {
			if fields[i].Name == name {
				value = routing.JoinField(name, value, bytesOf(fields[i].Value))
			}
		}
		return value
	})
	s.route.compressed = p.Compresses()
	if !replaced {
		return false
	}

	if last {
		s.releaseIfRequestSent(b)
	}

	s.resetUpstream(b, codeCancel)
	s.downHead = slices.Clone(edit(fields, p.Response))
	s.downEnd = true
	s.pumpDown(b, page)
	return true
}

// deliver sends the next part of the backend's body, which ends if s.downEnd is set.
func (s *stream) deliver(b *batch, data []byte) {
	if len(data) > 0 {
		s.attempt.Received()
	}

	if !s.plan().Compresses() {
		s.pumpDown(b, data)
		return
	}

	s.route.uncredited += len(data)
	s.pumpDown(b, s.plan().Compress(data, s.downEnd))
	if s.downEnd {
		s.plan().EndCompression() // The client may take long to read the rest.
	}
}

// consumed returns how many of the backend's bytes have been dealt with, now that
// the client was sent n. Compressed ones count only once all are sent, so a slow
// client still slows the backend down.
func (s *stream) consumed(n int) int {
	r := s.route
	switch {
	case r == nil || !r.compressed:
		return n
	case s.down.size > 0:
		return 0
	}
	n = r.uncredited
	r.uncredited = 0
	return n
}
