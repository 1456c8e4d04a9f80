package http1

import (
	"io"

	"golang.org/x/sys/unix"
)

// mostAsked is how many clients are looked at in one sweep. It takes a system call
// for each, and a proxy can have tens of thousands that wait.
const mostAsked = 1000

// departure is how far a client has gone while its request was served.
type departure uint8

const (
	present departure = iota
	// halfClosed: it sends nothing more. It may have gone, or wait for its answer.
	halfClosed
	// departed: its connection was reset, or has failed.
	departed
)

// watchClient begins to watch for the client's end. All that it has sent is with
// the backend now, and nobody reads from it until its answer is complete.
func (x *transfer) watchClient(u *upstream) {
	if x.in.len() == x.taken && len(x.pipelined) == 0 {
		x.c.served.Store(u)
	}
}

// tellOfEnd passes the client's end on to the backend that works for it. A
// half-closed connection is half-closed there, too: the backend sees what it would
// see without a proxy, and decides whether it still answers.
func (c *conn) tellOfEnd(u *upstream) {
	if c.Raw == nil {
		return
	}
	// On TLS, looking means reading. The lock keeps the connection's goroutine from
	// concluding meanwhile that nothing is buffered.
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
		u.conn.SetDeadline(longAgo) // Closing would wait for whoever reads from it.
	}
}

// departure says how far the other side has gone.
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
	// Requests that nobody has read yet may stand before its end.
	switch l.Peek(fd) {
	case nil, errAgain:
		return present
	case io.EOF:
		return halfClosed
	}
	return departed
}
