// Package connlimit bounds the connections of a listener that anybody can reach, and
// shares them among its sources.
//
// With only a total, one source could take all connections. With a limit per source,
// a few could, and a load balancer would be held back while there is room.
package connlimit

import (
	"net"
	"net/netip"
	"slices"
	"sync"
)

// Listener returns a listener that has at most limit open connections. At that limit, a new
// connection replaces the newest one of the source that has the most, if this makes their
// shares more even. Otherwise it is closed.
func Listener(l net.Listener, limit int) net.Listener {
	return &listener{Listener: l, limit: limit, bySource: map[netip.Prefix][]*conn{}}
}

// SourceOf groups IPv6 addresses by /64, since one host may have them all.
func SourceOf(remote net.Addr) netip.Prefix {
	from, err := netip.ParseAddrPort(remote.String())
	if err != nil {
		return netip.Prefix{} // All such sources share one limit.
	}

	address := from.Addr().Unmap().WithZone("")
	bits := 32
	if address.Is6() {
		bits = 64
	}
	prefix, _ := address.Prefix(bits) // The length is valid.
	return prefix
}

type listener struct {
	net.Listener
	limit int

	mu       sync.Mutex
	total    int
	bySource map[netip.Prefix][]*conn // oldest first
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		raw, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		c := &conn{Conn: raw, l: l, source: SourceOf(raw.RemoteAddr())}
		excess := l.add(c)
		if excess != nil {
			excess.Close()
		}
		if excess != c {
			return c, nil
		}
	}
}

// add counts a connection. It returns the one that must be closed for it, which may be c, or nil.
func (l *listener) add(c *conn) (excess *conn) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.total++
	l.bySource[c.source] = append(l.bySource[c.source], c)
	if l.total <= l.limit {
		return nil
	}

	most := l.bySource[c.source]
	for _, open := range l.bySource {
		if len(open) > len(most) {
			most = open
		}
	}
	return most[len(most)-1]
}

// remove may be called more than once.
func (l *listener) remove(c *conn) {
	l.mu.Lock()
	defer l.mu.Unlock()

	open := l.bySource[c.source]
	i := slices.Index(open, c)
	if i < 0 {
		return
	}

	l.total--
	l.bySource[c.source] = slices.Delete(open, i, i+1)
	if len(open) == 1 {
		delete(l.bySource, c.source)
	}
}

type conn struct {
	net.Conn
	l      *listener
	source netip.Prefix
}

func (c *conn) Close() error {
	c.l.remove(c)
	return c.Conn.Close()
}
