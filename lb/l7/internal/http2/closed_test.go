package http2

import (
	"bytes"
	"net"
	"testing"

	"causeway/lb/l7/exchange"
)

// The response may end after the reader has found the stream and before it has
// locked it. A client cannot time that, so the test sets up the state.
func TestDataAfterTheEndIsRefusedAsTheAnswerEnds(t *testing.T) {
	near, far := net.Pipe()
	defer near.Close()
	c := newClient(t.Context(), &exchange.Env{Limits: exchange.DefaultLimits()}, &exchange.Client{Conn: far})
	c.streams[1] = &stream{c: c, id: 1, req: request{length: -1}, clientEnd: true, done: true}
	if f := c.data(new(batch), 1, true, []byte("more"), 0); f != nil ||
		!bytes.Equal(c.out.buf, appendReset(nil, 1, codeClosed)) {
		t.Errorf("the client is sent %x (%v), want RST_STREAM STREAM_CLOSED", c.out.buf, f)
	}
}
