package http2

// requestBody buffers a request's body. It keeps the bytes that it has sent, for
// a retry, until the body outgrows the stream's window or the response begins.
type requestBody struct {
	buf        []byte
	sent       int       // bytes of buf sent in this attempt
	replayable bool      // buf holds the body from its start
	inline     [128]byte // spares small bodies an allocation
	// backlog holds the data that follows buf and does not fit in it, or is nil.
	// While there is a backlog, buf has unsent data.
	backlog *blockBuffer
}

func (b *requestBody) init() {
	b.buf = b.inline[:0]
	b.replayable = true
}

// add appends data. If that would exceed limit, it first discards the sent bytes.
func (b *requestBody) add(data []byte, limit int) {
	if len(b.buf)+len(data) > limit && b.sent > 0 {
		b.replayable = false
		b.discardSent()
	}
	if len(data) == 0 || (b.backlog == nil && len(b.buf)+len(data) <= limit) {
		b.buf = append(b.buf, data...)
		return
	}
	if b.backlog == nil {
		b.backlog = new(blockBuffer)
	}
	b.backlog.add(data)
}

// unsent returns the next bytes to send. More follow if there is a backlog.
func (b *requestBody) unsent() []byte { return b.buf[b.sent:] }

// advance marks n more bytes as sent.
func (b *requestBody) advance(n int) {
	b.sent += n
	b.replayable = b.replayable && b.backlog == nil
	if !b.replayable {
		b.discardSent()
	}

	for b.backlog != nil && len(b.buf)+maxFrame <= defaultWindow {
		part := b.backlog.first()
		b.buf = append(b.buf, part...)
		b.backlog.drop(len(part))
		if b.backlog.size == 0 {
			b.backlog = nil
		}
	}
}

func (b *requestBody) discardSent() {
	n := copy(b.buf, b.unsent())
	b.buf = b.buf[:n]
	b.sent = 0
}

// trim frees the buffer if it is empty.
func (b *requestBody) trim() {
	if len(b.buf) == 0 && cap(b.buf) > len(b.inline) {
		b.buf = b.inline[:0]
	}
}

// memory returns the bytes that the body holds.
func (b *requestBody) memory() int {
	if b.backlog == nil {
		return cap(b.buf)
	}
	return cap(b.buf) + len(b.backlog.blocks)*maxFrame
}

func (b *requestBody) release() {
	if b.backlog != nil {
		b.backlog.clear()
	}
	b.buf = nil
	b.backlog = nil
}
