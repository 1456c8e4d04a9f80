package http2

import "golang.org/x/net/http2/hpack"

// A routed client's streams are reused, because garbage-collecting them next to
// thousands of routes would add a twentieth to the cost of a request.
//
// That is safe only within one connection, and only for a stream that has had
// one relay and nothing else. Then the only stale references are those of the
// sweeper and of flow control, and both may visit any of the client's streams.

// maxSpareStreams limits the finished streams that a client keeps.
const maxSpareStreams = 16

// newStream returns a locked stream with a copy of fields and, if the client has a
// router, an empty route, which holds the copy.
func (c *client) newStream(fields []hpack.HeaderField) (*stream, *route) {
	if c.x.Router == nil {
		both := new(struct {
			stream
			some [12]hpack.HeaderField // More would need a larger size class.
		})
		both.mu.Lock()
		both.c = c
		both.req.fields = append(both.some[:0], fields...)
		return &both.stream, nil
	}

	s := c.takeSpare()
	r := routes.Get().(*route)
	s.mu.Lock()
	s.streamState = streamState{
		c: c, req: request{fields: append(r.fields[:0], fields...), oneHost: true},
	}
	return s, r
}

func (c *client) takeSpare() *stream {
	c.mu.Lock()
	defer c.mu.Unlock()
	n := len(c.spareStreams)
	if n == 0 {
		return new(stream)
	}
	s := c.spareStreams[n-1]
	c.spareStreams[n-1], c.spareStreams = nil, c.spareStreams[:n-1]
	return s
}

// recycle offers the stream for reuse. The relay must not touch it afterwards.
func (r *relay) recycle() {
	s := r.s
	s.mu.Lock()
	defer s.mu.Unlock()

	// A spare stream keeps its headers' strings alive, so those must be small.
	if s.translated || !s.done || s.record.Retries > 0 || r.uploaded != nil || s.req.trailers != nil ||
		s.req.headerSize > maxCachedHeaders {
		return
	}

	c := s.c
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.spareStreams) < maxSpareStreams && !c.parked {
		s.spareRelay, c.spareStreams = r, append(c.spareStreams, s)
	}
}
