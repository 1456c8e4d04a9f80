// Package transport lets the engines treat TCP and TLS connections alike.
//
// The engines wait for a socket without holding a buffer, write without
// blocking and park idle connections in an epoll set. A [tls.Conn] allows none
// of that. [Conn] therefore does the socket I/O itself. It hands crypto/tls one
// record at a time, so it knows whether data is buffered, and collects the
// records that crypto/tls writes, so a large write takes one system call.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// Conn is a TLS connection. Unlike with a [tls.Conn], a read or write that has
// timed out may be followed by another.
type Conn struct {
	tcp *net.TCPConn
	raw syscall.RawConn
	tls *tls.Conn

	established atomic.Bool // the handshake has succeeded
	aborted     atomic.Bool // Close sends no close_notify

	reading sync.Mutex // never held while waiting, except in the handshake
	in      input
	// renegotiation is nil unless the configuration allows that.
	renegotiation *renegotiation

	writing sync.Mutex // never held while waiting; taken before queuing
	sending *records   // under writing
	queuing sync.Mutex
	queued  *records // under queuing
}

// Server returns the server side of a TLS connection on raw. read holds the
// bytes that were already read from raw, and is not retained.
func Server(raw *net.TCPConn, read []byte, cfg *tls.Config) *Conn {
	c := newConn(raw)
	if len(read) > 0 {
		c.in.rest = append([]byte(nil), read...)
	}
	c.tls = tls.Server((*wire)(c), cfg)
	return c
}

// Client returns the client side of a TLS connection on raw.
func Client(raw *net.TCPConn, cfg *tls.Config) *Conn {
	c := newConn(raw)
	if cfg.Renegotiation != tls.RenegotiateNever {
		c.renegotiation = new(renegotiation)
	}
	c.tls = tls.Client((*wire)(c), cfg)
	return c
}

func newConn(tcp *net.TCPConn) *Conn {
	raw, _ := tcp.SyscallConn() // It fails only for a nil connection.
	return &Conn{tcp: tcp, raw: raw}
}

// HandshakeContext runs the handshake, unless that has been done. If ctx ends
// first, the connection is closed.
func (c *Conn) HandshakeContext(ctx context.Context) error {
	if c.established.Load() {
		return nil
	}
	c.reading.Lock()
	defer c.reading.Unlock()
	err := c.tls.HandshakeContext(ctx)
	c.established.Store(err == nil)
	return err
}

// ConnectionState returns the result of the handshake.
func (c *Conn) ConnectionState() tls.ConnectionState { return c.tls.ConnectionState() }

// NetConn returns the TCP connection.
func (c *Conn) NetConn() *net.TCPConn { return c.tcp }

// SyscallConn gives access to the descriptor by Control, for example to add it
// to an epoll set. Check [Conn.Buffered] before waiting there. The result's Read
// and Write fail, because they would bypass TLS.
func (c *Conn) SyscallConn() (syscall.RawConn, error) { return controlOnly{c.raw}, nil }

type controlOnly struct{ syscall.RawConn }

var errBypass = errors.New("raw I/O on a TLS connection")

func (controlOnly) Read(func(uintptr) bool) error  { return errBypass }
func (controlOnly) Write(func(uintptr) bool) error { return errBypass }

// SetLinger is like [net.TCPConn.SetLinger]. After SetLinger(0), Close also
// omits close_notify, so that the peer cannot mistake partial data for a
// complete message.
func (c *Conn) SetLinger(sec int) error {
	c.aborted.Store(sec == 0)
	return c.tcp.SetLinger(sec)
}

// Close sends close_notify if that needs no waiting, and closes the connection.
func (c *Conn) Close() error {
	if c.established.Load() && !c.aborted.Load() {
		c.writing.Lock()
		// After an interrupted write the stream is incomplete.
		if c.sending == nil {
			_ = c.tls.CloseWrite() // The connection is closed in any case.
			_ = c.raw.Control(func(fd uintptr) { _, _ = c.flush(fd) })
		}
		c.writing.Unlock()
	}

	err := c.tcp.Close()
	if c.renegotiation != nil && c.established.Load() {
		c.reading.Lock()
		defer c.reading.Unlock()
		c.endRenegotiation()
	}
	return err
}

func (c *Conn) LocalAddr() net.Addr                { return c.tcp.LocalAddr() }
func (c *Conn) RemoteAddr() net.Addr               { return c.tcp.RemoteAddr() }
func (c *Conn) SetDeadline(t time.Time) error      { return c.tcp.SetDeadline(t) }
func (c *Conn) SetReadDeadline(t time.Time) error  { return c.tcp.SetReadDeadline(t) }
func (c *Conn) SetWriteDeadline(t time.Time) error { return c.tcp.SetWriteDeadline(t) }

// wire is the connection as crypto/tls sees it. It blocks only in the handshake.
type wire Conn

func (w *wire) Close() error         { return w.tcp.Close() }
func (w *wire) LocalAddr() net.Addr  { return w.tcp.LocalAddr() }
func (w *wire) RemoteAddr() net.Addr { return w.tcp.RemoteAddr() }

// crypto/tls sets deadlines only for close_notify, which is merely queued.
func (*wire) SetDeadline(time.Time) error      { return nil }
func (*wire) SetReadDeadline(time.Time) error  { return nil }
func (*wire) SetWriteDeadline(time.Time) error { return nil }
