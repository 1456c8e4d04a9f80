package http1

import (
	"io"

	"golang.org/x/sys/unix"
)

// mostAsked limits the clients polled in one sweep. Each takes a system call,
// and tens of thousands may be waiting.
const mostAsked = 1000

// departure is the state of a client's connection while its request is served.
type departure uint8

const (
	present departure = iota
	// halfClosed means that the client sent a FIN. It may have left, or may
	// still await its response.
	halfClosed
	// departed means that the connection was reset or has failed.
	departed
)

// watchClient starts watching for the client to disconnect. The backend now has the
// whole request, and nothing reads from the client until the response is complete.
func (x *transfer) watchClient(u *upstream) {
	if x.req.in.len() == x.req.taken && len(x.pipelined) == 0 {
		x.c.served.Store(u)
	}
}

// tellOfEnd propagates a client's disconnect to its backend. A half-close is
// forwarded as one, so the backend sees the same as without a proxy, and
// decides whether to respond.
func (c *conn) tellOfEnd(u *upstream) {
	if c.Raw == nil {
		return
	}
	// On TLS, peeking means reading. The lock keeps the connection's goroutine
	// from concluding meanwhile that nothing is buffered.
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.served.Load() != u {
		return
	}
	left := present
	c.Raw.Control(func(fd uintptr) { left = c.departure(fd) })
	if u.left >= left {
		return
	}
	u.left = left
	if left == departed || !u.closeWrite() {
		u.conn.SetDeadline(longAgo) // Close would wait for the reader.
	}
}

// departure polls the peer's side of the connection.
func (l *link) departure(fd uintptr) departure {
	p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
	if l.Encrypted() {
		p[0].Events |= unix.POLLIN // close_notify may come without a FIN.
	}
	if n, err := unix.Poll(p, 0); (err != nil || n == 0) && !l.Buffered() {
		return present
	}
	if p[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0 {
		return departed
	}
	// Unread requests may precede the EOF.
	switch l.Peek(fd) {
	case nil, errAgain:
		return present
	case io.EOF:
		return halfClosed
	}
	return departed
}
