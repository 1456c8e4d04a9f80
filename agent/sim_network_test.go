package agent

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"syscall"

	"google.golang.org/grpc/test/bufconn"
)

// simNetwork carries TCP connections in memory.
type simNetwork struct {
	mu        sync.Mutex
	listeners map[netip.AddrPort]*simListener
	conns     map[*simConn]bool
	cut       map[netip.Addr]bool
}

func newSimNetwork() *simNetwork {
	return &simNetwork{
		listeners: map[netip.AddrPort]*simListener{}, conns: map[*simConn]bool{}, cut: map[netip.Addr]bool{},
	}
}

// simBuffer holds a TLS handshake, whose two sides write at the same time.
const simBuffer = 8 << 10

type simListener struct {
	*bufconn.Listener
	at netip.AddrPort
}

func (l *simListener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.at) }

func (l *simListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, net.ErrClosed
	}
	return &simConn{Conn: conn, local: l.at, remote: netip.MustParseAddrPort("198.18.0.1:40000")}, nil
}

type simConn struct {
	net.Conn
	local, remote netip.AddrPort
}

func (c *simConn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *simConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

func (n *simNetwork) listen(at netip.AddrPort) net.Listener {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.listeners[at] = &simListener{bufconn.Listen(simBuffer), at}
	return n.listeners[at]
}

func (n *simNetwork) dial(ctx context.Context, from netip.Addr, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}

	n.mu.Lock()
	listener := n.listeners[to]
	cut := from != to.Addr() && (n.cut[from] || n.cut[to.Addr()])
	n.mu.Unlock()
	if cut {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.EHOSTUNREACH}
	}

	var raw net.Conn
	if listener != nil {
		raw, err = listener.DialContext(ctx)
	}
	if listener == nil || err != nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}

	conn := &simConn{Conn: raw, local: netip.AddrPortFrom(from, 40000), remote: to}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns[conn] = true
	return conn, nil
}

// setCut separates an address from all others, and resets its connections.
func (n *simNetwork) setCut(address netip.Addr, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut[address] = cut
	for conn := range n.conns {
		if cut && (conn.local.Addr() == address) != (conn.remote.Addr() == address) {
			conn.Close()
			delete(n.conns, conn)
		}
	}
}
