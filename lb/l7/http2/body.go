package http2

// requestBody buffers a request's body. It keeps the bytes that it has sent, for
// a retry, until the body outgrows the stream's window or the response begins.
type requestBody struct {
	buf        []byte
	sent       int       // bytes of buf sent in this attempt
	replayable bool      // buf holds the body from its start
	inline     [128]byte // spares small bodies an allocation
}

func (b *requestBody) init() { b.buf, b.replayable = b.inline[:0], true }

// add appends data. If that would exceed limit, it first discards the sent bytes.
func (b *requestBody) add(data []byte, limit int) {
	if len(b.buf)+len(data) > limit && b.sent > 0 {
		b.replayable = false
		b.discardSent()
	}
	b.buf = append(b.buf, data...)
}

func (b *requestBody) unsent() []byte { return b.buf[b.sent:] }

// advance marks n more bytes as sent.
func (b *requestBody) advance(n int) {
	if b.sent += n; !b.replayable {
		b.discardSent()
	}
}

func (b *requestBody) discardSent() {
	n := copy(b.buf, b.unsent())
	b.buf, b.sent = b.buf[:n], 0
}

// trim frees the buffer if it is empty.
func (b *requestBody) trim() {
	if len(b.buf) == 0 && cap(b.buf) > len(b.inline) {
		b.buf = b.inline[:0]
	}
}
