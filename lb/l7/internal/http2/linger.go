package http2

import (
	"slices"
	"time"
)

// A response may end before its request does. RFC 9113, 8.1 then allows
// RST_STREAM(NO_ERROR), but curl 7.88 discards a response that it reads together
// with that frame. So the client first gets some time to end the stream itself.
// The stream's slot and buffers are free meanwhile, and its data is discarded.

const (
	// maxLingering limits such streams per connection. Further ones are reset at once.
	maxLingering = 32
	// lingerWindow is the credit that they get, in bytes. curl ends its upload when
	// it sees an error status, but it needs some window even for an empty DATA frame.
	lingerWindow = 256 << 10
)

// lingering is a stream whose reset is delayed.
type lingering struct {
	id    uint32
	since time.Time
}

// linger frees the slot of a stream whose response has ended before its request.
// c.mu must be held.
func (c *client) linger(s *stream) {
	// The client still counts these streams against the limit, so leave it half.
	full := len(c.lingering) == maxLingering || (c.allowed > 0 && len(c.lingering) > c.allowed/2)
	// gRPC streams often end that way, and their clients expect the reset.
	if full || s.req.grpc || c.dead {
		c.abort(s.id, codeNone)
		return
	}
	c.lingering = append(c.lingering, lingering{s.id, time.Now()})
	c.out.buf = appendWindow(c.out.buf, s.id, lingerWindow)
	c.removeOpenStream(s.id)
}

// stopLingering notes that the client has closed a stream, which needs no reset then.
// It reports whether the stream was lingering.
func (c *client) stopLingering(id uint32) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	before := len(c.lingering)
	c.lingering = slices.DeleteFunc(c.lingering, func(l lingering) bool { return l.id == id })
	return len(c.lingering) < before
}

// endLingering handles END_STREAM on a stream that may be lingering. It responds with
// a PING, because curl 7.88 notices that it has closed the stream only on its next read.
func (c *client) endLingering(b *batch, id uint32) {
	if c.stopLingering(id) {
		c.queueControlFrame(b, func(o []byte) []byte {
			return appendPing(o, false, make([]byte, 8))
		})
	}
}

// resetLingering resets the streams whose time is up. c.mu must be held.
func (c *client) resetLingering(now time.Time) {
	for len(c.lingering) > 0 && now.Sub(c.lingering[0].since) > c.withRTT(lingerTime) {
		if !c.dead && !c.closing {
			c.out.buf = appendReset(c.out.buf, c.lingering[0].id, codeNone)
		}
		c.lingering = c.lingering[1:]
	}
	if len(c.lingering) == 0 {
		c.lingering = nil
	}
}
