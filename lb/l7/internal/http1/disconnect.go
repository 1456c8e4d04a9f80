package http1

import (
	"io"
	"time"

	"golang.org/x/sys/unix"
)

// maxPolled limits the clients polled in one sweep. Each takes a system call,
// and tens of thousands may be waiting.
const maxPolled = 1000

// peerState is the state of a client's connection while its request is served.
type peerState uint8

const (
	peerOpen peerState = iota
	// peerHalfClosed means that the client sent a FIN. It may have left, or may
	// still await its response.
	peerHalfClosed
	// peerGone means that the connection was reset or has failed.
	peerGone
)

// watchClient starts watching for the client to disconnect. The backend now has the
// whole request, and nothing reads from the client until the response is complete.
func (x *transfer) watchClient(u *upstream) {
	if x.req.in.len() == x.req.taken && len(x.pipelined) == 0 {
		x.c.served.Store(u)
	}
}

// propagateDisconnect propagates a client's disconnect to its backend. A
// half-close is forwarded as one, so the backend sees the same as without a
// proxy, and decides whether to respond. For HTTP/2 backends, see [finProbe].
func (c *conn) propagateDisconnect(u *upstream) {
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

	state := peerOpen
	c.Raw.Control(func(fd uintptr) { state = c.pollPeer(fd) })
	if u.clientState >= state {
		return
	}

	// A backend that hangs may ignore the FIN, and then the attempt never ends. A client
	// that only half-closes does so at once.
	if time.Since(u.x.record.Began) > 2*sweepInterval {
		u.x.attempt.Abandon()
	}

	if state == peerHalfClosed && u.x.toHTTP2 && !c.Encrypted() && u.x.probe.mayBeWaiting(&c.link) {
		return
	}

	u.clientState = state
	if state == peerGone || !u.closeWrite() {
		u.conn.SetDeadline(longAgo) // Close would wait for the reader.
	}
}

// pollPeer polls the peer's side of the connection.
func (l *link) pollPeer(fd uintptr) peerState {
	p := []unix.PollFd{{Fd: int32(fd), Events: unix.POLLRDHUP}}
	if l.Encrypted() {
		p[0].Events |= unix.POLLIN // close_notify may come without a FIN.
	}

	if n, err := unix.Poll(p, 0); (err != nil || n == 0) && !l.Buffered() {
		return peerOpen
	}
	if p[0].Revents&(unix.POLLERR|unix.POLLHUP) != 0 {
		return peerGone
	}

	// Unread requests may precede the EOF.
	switch l.Peek(fd) {
	case nil, errAgain:
		return peerOpen
	case io.EOF:
		return peerHalfClosed
	}
	return peerGone
}

const (
	// impatience is the latency from which a request is checked for a client that
	// has given up. That takes a system call.
	impatience = 50 * time.Millisecond
	// ackWait limits the wait for a half-closed client's ACK or reset.
	ackWait = 250 * time.Millisecond
)

// slowConnect is the wait for a backend after which a request is sent only if its client is still
// there. Before that, a client that does not await its response is served as without a proxy.
const slowConnect = 500 * time.Millisecond

// clientGaveUp reports whether the client has left while the proxy was connecting. That can take many
// seconds if a policy drops the SYNs, and the client has then seen its request fail. Over TLS, a
// half-close cannot be probed, and counts as leaving.
func (x *transfer) clientGaveUp() bool {
	c := x.c
	if c.conn == nil || time.Since(x.record.Began) < slowConnect || !c.sentFIN() {
		return false
	}
	if c.Encrypted() {
		return true
	}

	x.probed = true
	return !x.probe.mayBeWaiting(&c.link) || c.rejectsData()
}

// sentFIN reports whether the client has closed at least its direction.
func (l *link) sentFIN() bool { return l.poll(unix.POLLRDHUP) != 0 }

// rejectsData reports whether the client resets the connection in place of
// acknowledging what was written.
func (l *link) rejectsData() bool {
	for deadline := time.Now().Add(ackWait); ; time.Sleep(ackWait / 50) {
		unacknowledged := l.unacknowledged()
		if l.poll(0)&(unix.POLLERR|unix.POLLHUP) != 0 {
			return true
		}
		if unacknowledged == 0 || time.Now().After(deadline) {
			return false
		}
	}
}

// unacknowledged returns how many written bytes the peer has not taken, or 0 if unknown.
func (l *link) unacknowledged() (n int) {
	if l.Raw != nil {
		l.Raw.Control(func(fd uintptr) { n, _ = unix.IoctlGetInt(int(fd), unix.SIOCOUTQ) })
	}
	return n
}

// poll returns the socket's pending events, without waiting.
func (l *link) poll(events int16) int16 {
	p := []unix.PollFd{{Events: events}}
	if l.Raw != nil {
		l.Raw.Control(func(fd uintptr) {
			p[0].Fd = int32(fd)
			_, _ = unix.Poll(p, 0) // An error leaves Revents 0.
		})
	}
	return p[0].Revents
}
