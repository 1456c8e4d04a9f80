package transport

import (
	"context"
	"errors"
	"sync"
)

const (
	// batchSize is how much plaintext is encrypted for one system call.
	batchSize = 64 << 10
	// maxQueued bounds the responses to a peer that keeps requesting key updates.
	// They are sent only with the next data.
	maxQueued = 4 * batchSize
)

var errQueueFull = errors.New("too many TLS key updates")

// records is ciphertext, of which the socket has taken the first sent bytes.
type records struct {
	bytes []byte
	sent  int
}

var recordBuffers = sync.Pool{New: func() any { return new(records) }}

// Write queues a record. It never blocks after the handshake, because crypto/tls
// also writes from within a read.
func (w *wire) Write(p []byte) (int, error) {
	if !w.established.Load() {
		return w.tcp.Write(p)
	}

	w.queuing.Lock()
	defer w.queuing.Unlock()

	if w.queued == nil {
		w.queued = recordBuffers.Get().(*records)
	}

	if len(w.queued.bytes) > maxQueued {
		return 0, errQueueFull
	}
	w.queued.bytes = append(w.queued.bytes, p...)
	return len(p), nil
}

// flush sends queued records without blocking, and reports whether the socket
// took any. It returns ErrAgain if some are left. c.writing is held.
func (c *Conn) flush(fd uintptr) (progress bool, err error) {
	for {
		if c.sending == nil {
			c.queuing.Lock()
			c.sending = c.queued
			c.queued = nil
			c.queuing.Unlock()
		}

		r := c.sending
		if r == nil {
			return progress, nil
		}

		n, err := send(fd, r.bytes[r.sent:])
		if err != nil {
			return progress, err
		}

		r.sent += n
		if r.sent < len(r.bytes) {
			return true, ErrAgain
		}

		r.bytes = r.bytes[:0]
		r.sent = 0
		recordBuffers.Put(r)
		progress = true
		c.sending = nil
	}
}

// encrypt sends p without blocking. It returns the number of bytes that it has
// accepted, and ErrAgain if it is not done with all of p. c.writing is held.
func (c *Conn) encrypt(fd uintptr, p []byte) (n int, err error) {
	if c.renegotiation.running() && len(p) > 0 {
		return 0, errRenegotiating
	}

	if c.sending != nil {
		if _, err := c.flush(fd); err != nil {
			return 0, err
		}
	}

	for n < len(p) {
		batch := p[n:min(len(p), n+batchSize)]
		if _, err := c.tls.Write(batch); err != nil {
			return n, err
		}
		progress, err := c.flush(fd)
		// A batch of which the peer cannot have seen anything does not count, so
		// that the caller may retry it elsewhere.
		if progress || err == nil || err == ErrAgain {
			n += len(batch)
		}
		if err != nil {
			return n, err
		}
	}
	return n, nil
}

func (c *Conn) send(fd uintptr, p []byte) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	return c.encrypt(fd, p)
}

// Write blocks until the socket has taken p and all earlier data. With an error,
// the count includes all bytes that may have reached the peer.
func (c *Conn) Write(p []byte) (n int, err error) {
	if err := c.HandshakeContext(context.Background()); err != nil {
		return 0, err
	}
	if failed := c.raw.Write(func(fd uintptr) bool {
		var more int
		more, err = c.send(fd, p[n:])
		n += more
		return err != ErrAgain
	}); failed != nil {
		return n, failed
	}
	return n, err
}

// CloseWrite sends close_notify and half-closes the socket. It does not block:
// if the socket is full, that happens in the background.
func (c *Conn) CloseWrite() error {
	if err := c.tls.CloseWrite(); err != nil {
		return err
	}

	var err error
	if failed := c.raw.Control(func(fd uintptr) { err = c.sendQueued(fd) }); failed != nil {
		return failed
	}

	switch err {
	case nil:
		return c.tcp.CloseWrite()
	case ErrAgain:
		go c.finishCloseWrite() // It ends with Close at the latest.
		return nil
	}
	return err
}

func (c *Conn) finishCloseWrite() {
	// An error shows in the next read.
	_ = c.raw.Write(func(fd uintptr) bool { return c.sendQueued(fd) != ErrAgain })
	_ = c.tcp.CloseWrite()
}

func (c *Conn) sendQueued(fd uintptr) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	_, err := c.flush(fd)
	return err
}

// CloseRead is like [net.TCPConn.CloseRead].
func (c *Conn) CloseRead() error { return c.tcp.CloseRead() }
