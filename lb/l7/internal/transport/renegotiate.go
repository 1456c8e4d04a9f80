package transport

import (
	"errors"
	"iter"
	"net"
)

// Content types of records. In TLS 1.3, handshake records look like application data.
const (
	recordHandshake = 22
	recordData      = 23
)

var (
	errRenegotiating = errors.New("the server is renegotiating TLS")
	// RFC 5246 allows this, but crypto/tls has no way to accept it.
	errInterleaved = errors.New("the server requested a renegotiation and sent data before completing it, " +
		"which the proxy does not support")
)

// RenegotiationError is the error of a read in which a repeated handshake failed.
type RenegotiationError struct{ error }

// renegotiation lets a server repeat the handshake. crypto/tls runs that inside a
// read, and cannot continue it after [ErrAgain]. That read therefore runs in a
// coroutine, which is suspended whenever it needs more ciphertext. It ends with the
// first byte of plaintext. Writes fail until then, since they would block.
// The proxy presents the certificate of originatingTLS or none, and cannot renegotiate while
// it is still sending the request.
type renegotiation struct {
	// These are nil between renegotiations. They are under Conn.reading, and resume
	// is changed only under Conn.writing too.
	resume func() (struct{}, bool)
	stop   func()
	yield  func(struct{}) bool

	// The result of the read.
	first [1]byte
	n     int
	err   error
}

// running reports whether a renegotiation has begun. r may be nil.
func (r *renegotiation) running() bool { return r != nil && r.resume != nil }

// requested reports whether the next record begins a renegotiation. r may be nil.
func (r *renegotiation) requested(in *input) bool {
	return r != nil && r.resume == nil && in.header == 0 && len(in.rest) > 0 && in.rest[0] == recordHandshake
}

// await suspends the coroutine until there is ciphertext.
func (r *renegotiation) await() error {
	if !r.yield(struct{}{}) {
		return net.ErrClosed
	}
	return nil
}

// renegotiate passes the received ciphertext to the handshake, and sends its
// response. It returns ErrAgain until plaintext follows. c.reading is held.
func (c *Conn) renegotiate(fd uintptr, p []byte) (int, error) {
	r := c.renegotiation
	if !r.running() {
		c.writing.Lock()
		r.resume, r.stop = iter.Pull(func(yield func(struct{}) bool) {
			r.yield = yield
			r.n, r.err = c.tls.Read(r.first[:])
		})
		c.writing.Unlock()
	}

	_, suspended := r.resume()
	if !suspended {
		c.endRenegotiation()
		r.err = c.explainRenegotiation(r.err)
	}

	// A full socket is an error too: no write would follow to send the rest.
	switch err := c.sendQueued(fd); {
	case !suspended:
		return copy(p, r.first[:r.n]), r.err
	case err == ErrAgain:
		return 0, errors.New("the server has requested a TLS renegotiation, but does not read")
	case err != nil:
		return 0, err
	}
	return 0, ErrAgain
}

// explainRenegotiation marks the coroutine's error, unless it followed the handshake.
func (c *Conn) explainRenegotiation(err error) error {
	switch {
	case err == nil || c.tls.ConnectionState().HandshakeComplete:
		return err
	case c.in.kind == recordData:
		return RenegotiationError{errInterleaved}
	}
	return RenegotiationError{err}
}

// endRenegotiation ends the coroutine, if there is one. c.reading is held.
func (c *Conn) endRenegotiation() {
	if r := c.renegotiation; r.running() {
		r.stop()
		c.writing.Lock()
		defer c.writing.Unlock()
		r.resume = nil
		r.stop = nil
		r.yield = nil
	}
}
