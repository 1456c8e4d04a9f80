package silence

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/transport"
)

const (
	// ackWait is how much longer than an RTT an acknowledgment may take. Linux delays one by
	// up to 40 ms. Less would cause needless probes, and more would lose more requests.
	ackWait = 50 * time.Millisecond
	// stuckWait and four RTTs are enough for two retransmissions.
	stuckWait = 750 * time.Millisecond
)

// Conn follows one connection to a backend, or one dial. A nil Conn does nothing.
type Conn struct {
	watch  *Watch
	path   balance.Path
	node   *node
	socket syscall.RawConn         // nil for a dial
	cancel context.CancelCauseFunc // set for a dial that may be given up

	// since is when the wait for the backend began, or 0. listed means that the watch has c.
	since  atomic.Int64
	listed atomic.Bool
	// stuckAt is when an overdue connection has had time to retransmit, or 0.
	stuckAt atomic.Int64
	// recheck spaces out the checks of the wait that began at checked. A connection stays
	// overdue until TCP retransmits. The watch owns both.
	checked, recheck time.Duration
}

// Follow returns the Conn of an established connection.
func (w *Watch) Follow(conn net.Conn, path balance.Path) *Conn {
	if !w.watches(path) {
		return nil
	}
	socket := transport.SocketOf(conn).Raw
	if socket == nil {
		return nil
	}
	return &Conn{watch: w, path: path, node: w.nodeOf(path), socket: socket}
}

// watches is false for servers outside the mesh, whose RTT is unknown, and for fixed
// destinations.
func (w *Watch) watches(path balance.Path) bool {
	return w != nil && path.Endpoint.Target().Cluster != ""
}

// Sent records that a request has been written, or is about to be. Like Received, it
// makes no system call.
func (c *Conn) Sent() {
	if c == nil || c.since.Load() != 0 {
		return
	}
	c.since.Store(int64(c.watch.now()))
	if !c.listed.Swap(true) {
		c.watch.add(c)
	}
}

// Received records that data has arrived from the backend.
func (c *Conn) Received() {
	if c == nil {
		return
	}
	if c.since.Load() != 0 {
		c.since.Store(0)
	}
	c.node.hear(time.Duration(c.watch.ticked.Load()))
}

// Stuck reports whether the connection is long overdue although its node answers. After an
// outage, TCP's backoff can last as long again, so new requests need a new connection.
func (c *Conn) Stuck() bool {
	if c == nil || c.since.Load() == 0 {
		return false
	}
	at := c.stuckAt.Load()
	return at > c.since.Load() && c.node.heard.since(time.Duration(at)) && !c.path.Silent()
}

// ErrNoAnswer ends a dial to a silent place. It is a timeout, but not one that counts
// against the backend, because the balancer avoids that already.
var ErrNoAnswer = balance.Excuse(noAnswer{})

type noAnswer struct{}

func (noAnswer) Error() string   { return "the backend does not answer" }
func (noAnswer) Timeout() bool   { return true }
func (noAnswer) Temporary() bool { return true }

// Dial calls dial, and gives up with [ErrNoAnswer] as soon as the path is silent. The
// caller should then pick a backend again. If it gets the same one, that is its last
// resort, and the next Dial waits.
func (w *Watch) Dial(
	ctx context.Context, path balance.Path, dial func(context.Context) (net.Conn, error),
) (net.Conn, error) {
	if !w.watches(path) {
		return dial(ctx)
	}

	c := &Conn{watch: w, path: path, node: w.nodeOf(path)}
	if !path.Silent() {
		ctx, c.cancel = context.WithCancelCause(ctx)
		defer c.cancel(nil)
	} else if !path.Endpoint.IsLastResort() {
		return nil, ErrNoAnswer
	}

	c.Sent()
	defer c.since.Store(0)
	conn, err := dial(ctx)
	if err == nil {
		c.Received()
		w.addWitness(c.node, path)
	} else if context.Cause(ctx) == ErrNoAnswer {
		err = ErrNoAnswer
	}
	return conn, err
}

func (w *Watch) cancelDials() {
	for _, c := range w.waiting {
		if c.cancel != nil && c.path.Silent() {
			c.cancel(ErrNoAnswer)
		}
	}
}

// checkConns starts inquiries about the overdue connections, and drops those that no
// longer wait.
func (w *Watch) checkConns(now time.Duration) {
	w.waiting = slices.DeleteFunc(w.waiting, func(c *Conn) bool {
		since := c.since.Load()
		if since != 0 && !w.check(c, time.Duration(since), now) {
			c.since.CompareAndSwap(since, 0)
		}
		if c.since.Load() != 0 {
			return false
		}

		// A concurrent Sent may have found it still listed.
		c.listed.Store(false)
		return c.since.Load() == 0 || c.listed.Swap(true)
	})
}

// check reports whether a connection still waits for an acknowledgment.
func (w *Watch) check(c *Conn, since, now time.Duration) (waits bool) {
	if since != c.checked {
		c.checked = since
		c.recheck = 0
		c.stuckAt.Store(0)
	}

	if now-since < ackWait || now < c.recheck {
		return true
	}

	rtt := c.node.rtt(c.path, now)
	if c.socket != nil {
		info := tcpInfo(c.socket)
		if info == nil {
			return false
		}
		acknowledged := now - time.Duration(info.Last_ack_recv)*time.Millisecond
		c.node.hear(acknowledged)
		if !awaitsAck(info) {
			return false
		}
		since = max(since, acknowledged)
		rtt = max(rtt, time.Duration(info.Rtt)*time.Microsecond)
	}

	if due := since + rtt + rtt/4 + ackWait; now < due {
		c.recheck = due
		c.stuckAt.Store(0)
		return true
	}

	c.recheck = now + min(now-since, maxInterval)
	c.stuckAt.Store(int64(since + stuckWait + 4*rtt))
	w.suspect(c, now)
	return true
}

// awaitsAck reports whether the peer's kernel owes a socket an acknowledgment. Data that
// is unsent in spite of an open window has been dropped on this node.
func awaitsAck(info *unix.TCPInfo) bool {
	if info.State == unix.BPF_TCP_CLOSE || info.Snd_wnd == 0 {
		return false
	}
	return info.Unacked > 0 || info.Notsent_bytes > 0
}

// tcpInfo returns nil if the socket is closed.
func tcpInfo(socket syscall.RawConn) (info *unix.TCPInfo) {
	_ = socket.Control(func(fd uintptr) {
		if read, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			info = read
		}
	})
	return info
}
