package translate

import (
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/transport"
)

const (
	// lingerTime is how long a client may keep sending after its last response,
	// and lingerPause how long it may be silent before closing. The values
	// match package http1. Closing while the client sends would cause a reset,
	// which can discard the response.
	lingerTime  = 30 * time.Second
	lingerPause = 5 * time.Second
)

var longAgo = time.Unix(1, 0)

// conn is a client's connection.
type conn struct {
	net.Conn
	read []byte // bytes already read
	// readsDone means that further input is unwanted.
	readsDone atomic.Bool
	// resetOnClose makes Close send a reset, so that a truncated response does
	// not look complete.
	resetOnClose atomic.Bool
	// idle is set from the end of a response until net/http is seen to have a part
	// of the next request, which it may have read ahead.
	idle atomic.Bool
	// deadlines counts the read deadlines set since the last response.
	deadlines atomic.Int32
	// bufferSize is the size of net/http's read buffer.
	bufferSize int
	// parked means that net/http is done with the connection, but it stays open.
	parked      bool
	headTimeout time.Duration

	halfClose halfCloseState
	pin       atomic.Pointer[exchange.Pin]
}

// SetReadDeadline detects pipelining. After a response net/http sets the idle
// deadline, and then another as soon as it has the start of a request.
// TestPipeliningAtEverySplit fails if a Go release changes that.
func (c *conn) SetReadDeadline(t time.Time) error {
	if c.deadlines.Add(1) > 1 {
		c.idle.Store(false)
	}
	return c.Conn.SetReadDeadline(t)
}

func (c *conn) Read(p []byte) (int, error) {
	if c.bufferSize == 0 {
		c.bufferSize = cap(p)
	}
	// With less room than that, the buffer holds a request's first bytes.
	idle := c.idle.Swap(false) && cap(p) == c.bufferSize
	if len(c.read) > 0 {
		n := copy(p, c.read)
		c.read = c.read[n:]
		return n, nil
	}
	// net/http may read again after EOF, but serves no more requests.
	if c.readsDone.Load() || c.parked {
		return 0, io.EOF
	}
	if idle {
		return c.begin(p)
	}
	n, err := c.Conn.Read(p)
	if err != nil {
		c.readFailed(err)
	}
	return n, err
}

// begin reads the first bytes of a request. After a pause it reports EOF to
// net/http, which needs far more memory for an idle connection than the proxy does.
func (c *conn) begin(p []byte) (int, error) {
	c.Conn.SetReadDeadline(time.Now().Add(exchange.Pause))
	n, err := c.Conn.Read(p)
	if errors.Is(err, os.ErrDeadlineExceeded) && !c.readsDone.Load() {
		c.Conn.SetReadDeadline(time.Time{})
		if transport.SocketOf(c.Conn).Buffered() {
			return c.begin(p)
		}
		c.parked = true
		return 0, io.EOF
	}
	var end time.Time
	if c.headTimeout > 0 {
		end = time.Now().Add(c.headTimeout)
	}
	c.Conn.SetReadDeadline(end)
	return n, err
}

// stopReading makes net/http treat the request as ended.
func (c *conn) stopReading() {
	c.readsDone.Store(true)
	c.Conn.SetReadDeadline(longAgo)
}

// interrupt interrupts all I/O, when the proxy stops or a response cannot be
// completed.
func (c *conn) interrupt() {
	c.resetOnClose.Store(true)
	c.readsDone.Store(true)
	c.Conn.SetDeadline(longAgo)
}

// Close performs a lingering close, so that a client that is still sending can
// read the last response.
func (c *conn) Close() error {
	if c.parked {
		return nil
	}
	if c.resetOnClose.Load() {
		transport.Abort(c.Conn)
		return c.Conn.Close()
	}
	half, ok := c.Conn.(interface{ CloseWrite() error })
	if !ok || half.CloseWrite() != nil {
		return c.Conn.Close()
	}
	buffer := copyBuffers.Get().(*[copySize]byte)
	defer copyBuffers.Put(buffer)
	for end := time.Now().Add(lingerTime); time.Now().Before(end); {
		c.Conn.SetReadDeadline(time.Now().Add(lingerPause))
		if c.resetOnClose.Load() {
			break
		}
		if _, err := c.Conn.Read(buffer[:]); err != nil {
			break
		}
	}
	return c.Conn.Close()
}
