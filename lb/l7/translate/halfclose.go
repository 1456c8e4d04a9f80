package translate

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// probeDelay lets a connection without a pending request close unprobed.
	probeDelay = 10 * time.Millisecond
	// probeWait is how long a response that has begun may send nothing after the
	// client's FIN before the client is assumed to have left.
	probeWait = 250 * time.Millisecond
)

// halfCloseState distinguishes an HTTP/1 client that has left from one that has
// half-closed and awaits its responses. Both send a FIN, at which net/http
// cancels the request, and HTTP/2 cannot pass a FIN on. Only a closed socket
// answers data with a reset, so the first byte of the response, always "H", is
// sent ahead as a probe.
type halfCloseState struct {
	ctx    context.Context // ends when the client has left
	cancel context.CancelFunc
	fin    atomic.Bool

	mu       sync.Mutex // held while writing
	atStatus bool       // the next write begins a status line
	ahead    bool       // its first byte has been sent
	probed   bool       // something was sent after the FIN
}

// expectStatus notes that the next write begins a status line.
func (c *conn) expectStatus() {
	c.halfClose.mu.Lock()
	defer c.halfClose.mu.Unlock()
	c.halfClose.atStatus = true
}

func (c *conn) Write(b []byte) (int, error) {
	p := &c.halfClose
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(b) == 0 {
		return 0, nil
	}
	sent := 0
	if p.ahead {
		sent = 1
	}
	p.atStatus, p.ahead = false, false
	n, err := c.Conn.Write(b[sent:])
	p.probed = p.fin.Load()
	if err != nil {
		p.cancel()
	}
	return sent + n, err
}

// readFailed decides what a read error means for pending requests.
func (c *conn) readFailed(err error) {
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
	case err != io.EOF:
		c.halfClose.cancel()
	case !c.halfClose.fin.Swap(true):
		go c.watchHalfClosed()
	}
}

func (c *conn) watchHalfClosed() {
	defer c.halfClose.cancel()
	began := time.Now()
	for wait := probeDelay; ; wait = min(2*wait, time.Second) {
		select {
		case <-c.halfClose.ctx.Done():
			return
		case <-time.After(wait):
		}
		if !c.probe() && time.Since(began) >= probeWait || wasReset(c.Conn) {
			return
		}
	}
}

// probe reports whether anything has been sent since the FIN.
func (c *conn) probe() bool {
	p := &c.halfClose
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.probed && p.atStatus {
		n, _ := io.WriteString(c.Conn, "H")
		p.ahead, p.probed = n == 1, n == 1
	}
	return p.probed
}

func wasReset(conn net.Conn) bool {
	socket, ok := conn.(syscall.Conn)
	if !ok {
		return true // Only sockets can be half-closed.
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return true
	}
	reset := true
	_ = raw.Control(func(fd uintptr) {
		n, _ := unix.Poll([]unix.PollFd{{Fd: int32(fd)}}, 0) // POLLERR and POLLHUP are implied.
		reset = n > 0
	})
	return reset
}
