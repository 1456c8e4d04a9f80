package nodeapi

import (
	"context"
	"net"
	"net/netip"
	"sync"
	"time"

	"google.golang.org/grpc/peer"
)

// Connections count as anonymous until their first authenticated call, so that
// strangers cannot displace the agents that are connected.
const (
	maxAnonymous           = 128
	maxAnonymousPerAddress = 16
	// reservedPerAddress anonymous connections of a node's address do not count
	// toward maxAnonymous, so that strangers cannot keep its agent from connecting.
	reservedPerAddress = 4
	maxPerNode         = 8
	// firstCall bounds the TLS handshake and the first authentication together.
	firstCall = 5 * time.Second
)

// limitedListener closes connections beyond the limits at once.
type limitedListener struct {
	net.Listener
	nodes *nodeAddresses

	mu        sync.Mutex
	anonymous int // without the reserved connections
	bySource  map[netip.Addr]int
	byNode    map[string]int
}

func limit(l net.Listener, nodes *nodeAddresses) *limitedListener {
	return &limitedListener{Listener: l, nodes: nodes, bySource: map[netip.Addr]int{}, byNode: map[string]int{}}
}

func (l *limitedListener) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if c := l.admit(raw); c != nil {
			return c, nil
		}
		raw.Close()
	}
}

func (l *limitedListener) admit(raw net.Conn) *conn {
	c := &conn{Conn: raw, l: l, source: sourceOf(raw.RemoteAddr())}
	l.mu.Lock()
	defer l.mu.Unlock()

	switch open := l.bySource[c.source]; {
	case open >= maxAnonymousPerAddress:
		return nil
	case l.anonymous < maxAnonymous:
		l.anonymous++
	case open < reservedPerAddress && l.nodes.has(c.source):
		c.reserved = true
	default:
		return nil
	}

	l.bySource[c.source]++
	c.expiry = time.AfterFunc(firstCall, func() { c.Close() })
	return c
}

// conn is an accepted connection.
type conn struct {
	net.Conn
	l      *limitedListener
	source netip.Addr
	// reserved means that it was admitted only because its source is a node.
	reserved bool

	// Guarded by l.mu.
	expiry *time.Timer
	node   string
	doomed bool // closeSoon was called
	closed bool
}

// connAddr lets interceptors find their connection through gRPC's peer.
type connAddr struct {
	net.Addr
	conn *conn
}

func (c *conn) RemoteAddr() net.Addr { return connAddr{c.Conn.RemoteAddr(), c} }

func connOf(ctx context.Context) *conn {
	from, _ := peer.FromContext(ctx)
	return from.Addr.(connAddr).conn
}

// owner returns the node that has authenticated on the connection, if any.
func (c *conn) owner() string {
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	return c.node
}

// claim counts the connection as node's. It fails if the node has too many.
func (c *conn) claim(node string) bool {
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	if c.node != "" || c.closed {
		return c.node == node
	}
	if c.l.byNode[node] >= maxPerNode {
		return false
	}
	c.release()
	c.node = node
	c.l.byNode[node]++
	return true
}

// closeSoon leaves time to send the response that says why.
func (c *conn) closeSoon() {
	c.l.mu.Lock()
	defer c.l.mu.Unlock()
	if !c.closed && !c.doomed {
		c.doomed = true
		c.expiry.Reset(time.Second)
	}
}

func (c *conn) Close() error {
	c.l.mu.Lock()
	if !c.closed {
		c.closed = true
		c.release()
	}
	c.l.mu.Unlock()
	return c.Conn.Close()
}

// release needs l.mu.
func (c *conn) release() {
	c.expiry.Stop()
	c.doomed = false
	if c.node != "" {
		decrement(c.l.byNode, c.node)
		return
	}

	if !c.reserved {
		c.l.anonymous--
	}
	decrement(c.l.bySource, c.source)
}

func decrement[K comparable](counts map[K]int, key K) {
	counts[key]--
	if counts[key] == 0 {
		delete(counts, key)
	}
}

// sourceOf does not group IPv6 addresses by /64, which a cluster's nodes share.
func sourceOf(remote net.Addr) netip.Addr {
	from, _ := netip.ParseAddrPort(remote.String()) // Others share the zero address.
	return from.Addr().Unmap()
}
