package transport

import (
	"context"
	"io"
	"sync"
)

const recordHeader = 5

// inputBuffer is borrowed from a read of the socket until crypto/tls has taken
// all of it.
type inputBuffer [64 << 10]byte

var inputBuffers = sync.Pool{New: func() any { return new(inputBuffer) }}

// input holds the data that has been received and not yet returned to the caller.
type input struct {
	buffer *inputBuffer
	rest   []byte // ciphertext that crypto/tls has not taken

	// The position in the record that crypto/tls is taking.
	header int  // bytes of its header
	left   int  // bytes after its header
	kind   byte // its content type

	plaintext bool // crypto/tls may hold some: the last read filled its buffer
	peeked    bool // one holds the next byte of plaintext
	one       [1]byte
	err       error // returned after all of the above
}

// fill reads the socket once, and reports whether that has drained it.
func (in *input) fill(fd uintptr) (drained bool, err error) {
	b := inputBuffers.Get().(*inputBuffer)
	n, err := receive(fd, b[:])
	if err != nil {
		inputBuffers.Put(b)
		return true, err
	}
	in.buffer = b
	in.rest = b[:n]
	return n < len(b), nil
}

// take copies ciphertext up to the end of the current record. That way
// crypto/tls never holds a complete record that it has not decrypted.
func (in *input) take(p []byte) (n int) {
	for in.header < recordHeader && n < min(len(p), len(in.rest)) {
		p[n] = in.rest[n]
		if in.header >= recordHeader-2 {
			in.left = in.left<<8 | int(p[n])
		} else if in.header == 0 {
			in.kind = p[n]
		}
		in.header++
		n++
	}

	if in.header == recordHeader {
		body := copy(p[n:], in.rest[n:min(len(in.rest), n+in.left)])
		n += body
		in.left -= body
		if in.left == 0 {
			in.header = 0
		}
	}

	in.rest = in.rest[n:]
	if len(in.rest) == 0 {
		if in.buffer != nil {
			inputBuffers.Put(in.buffer)
		}
		in.buffer = nil
		in.rest = nil
	}
	return n
}

// Read returns [ErrAgain] when no ciphertext is left. That is a temporary
// net.Error, after which crypto/tls continues where it stopped.
func (w *wire) Read(p []byte) (int, error) {
	in := &w.in
	switch {
	case w.renegotiation.requested(in) && w.established.Load():
		return 0, ErrAgain // The record is left for Conn.renegotiate.
	case len(in.rest) > 0:
	case w.renegotiation.running():
		if err := w.renegotiation.await(); err != nil {
			return 0, err
		}
	case w.established.Load():
		return 0, ErrAgain
	default:
		if err := w.await(); err != nil {
			return 0, err
		}
	}
	return in.take(p), nil
}

// await blocks until there is ciphertext.
func (w *wire) await() (err error) {
	if failed := w.raw.Read(func(fd uintptr) bool {
		_, err = w.in.fill(fd)
		return err != ErrAgain
	}); failed != nil {
		return failed
	}
	return err
}

// receive is a non-blocking read. As on a plain socket, a short result means
// that no more data was available.
func (c *Conn) receive(fd uintptr, p []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	return c.decrypt(fd, p)
}

func (c *Conn) decrypt(fd uintptr, p []byte) (n int, err error) {
	in := &c.in
	if in.peeked && len(p) > 0 {
		p[0] = in.one[0]
		n = 1
		in.peeked = false
	}

	for drained, empty := false, false; n < len(p) && in.err == nil; {
		got := 0
		if r := c.renegotiation; (r.running() && len(in.rest) > 0) || (r.requested(in) && !in.plaintext) {
			got, err = c.renegotiate(fd, p[n:])
			n += got
			in.plaintext = got > 0
		} else if in.plaintext || len(in.rest) > 0 {
			got, err = c.tls.Read(p[n:])
			n += got
			in.plaintext = n == len(p)
		} else if empty || (drained && n > 0) {
			// Return ErrAgain only after the socket has: a FIN that arrived
			// with an incomplete record causes no second wakeup.
			break
		} else {
			drained, err = in.fill(fd)
			empty = err == ErrAgain
		}

		if err == io.EOF && in.header > 0 {
			err = io.ErrUnexpectedEOF
		}
		if err != ErrAgain {
			in.err = err
		}
	}

	switch {
	case n > 0 || len(p) == 0:
		return n, nil
	case in.err != nil:
		return 0, in.err
	}
	return 0, ErrAgain
}

// peek returns nil if plaintext is available, or else the error of a read. It
// consumes records without data, such as session tickets and close_notify.
func (c *Conn) peek(fd uintptr) error {
	c.reading.Lock()
	defer c.reading.Unlock()
	_, err := c.decrypt(fd, c.in.one[:])
	c.in.peeked = err == nil
	return err
}

// Buffered reports whether a read may return data or an error although the
// socket is not readable.
func (c *Conn) Buffered() bool {
	c.reading.Lock()
	defer c.reading.Unlock()
	in := &c.in
	return in.peeked || in.plaintext || len(in.rest) > 0 || in.err != nil
}

// Read blocks until there is data. It holds no buffer of its own meanwhile.
func (c *Conn) Read(p []byte) (n int, err error) {
	if err := c.HandshakeContext(context.Background()); err != nil {
		return 0, err
	}
	if failed := c.raw.Read(func(fd uintptr) bool {
		n, err = c.receive(fd, p)
		return err != ErrAgain
	}); failed != nil {
		return 0, failed
	}
	return n, err
}
