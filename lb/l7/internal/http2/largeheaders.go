package http2

import "golang.org/x/net/http2/hpack"

// Headers and trailers have no flow control, so they pile up here if a client
// does not read. Ordinary ones are small and are sent immediately. Large ones,
// such as errors with a stack trace, wait for room in the client's output, and
// count against its memory limit.

// largeHeaders is the size in bytes above which a header block is large.
const largeHeaders = 64 << 10

// sendHeadersOrWait queues a header block. It returns false if the block must
// wait for room. c.mu must be held.
func (c *conn) sendHeadersOrWait(s *stream, fields []hpack.HeaderField, last bool) bool {
	if s.largeHeaders && len(c.out.buf) >= outHighWater {
		c.blockStream(s)
		c.headersBlocked = true
		return false
	}
	c.sendHeaders(s.id, fields, last)
	return true
}
