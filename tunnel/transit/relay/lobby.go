package relay

import (
	"net/netip"
	"slices"
	"sync"
	"time"
)

// lobbySize is the number of connections in a lobby.
const lobbySize = 256

// lobby limits TCP connections that have not proved a key. When it is full, the
// source with the most connections loses its oldest, so a flood from a few
// addresses displaces only itself. There is no fixed limit per source, because
// all connections may come from a load balancer's address.
type lobby struct {
	// grace protects a new connection from others of its own source, or of an
	// equally busy one. Those are rejected instead, so that some handshakes
	// complete however many arrive.
	grace time.Duration

	mu       sync.Mutex
	visitors []*visitor // oldest first
	sources  map[netip.Prefix]*source
}

// source is an IPv4 address or an IPv6 /64 with connections in a lobby.
type source struct {
	prefix netip.Prefix
	count  int
	// turn is held by the one connection that waits for the shared rate limit,
	// which thus serves the sources in rotation.
	turn chan struct{}
}

type visitor struct {
	source *source
	since  time.Time
	evict  func()
}

func sourceOf(ip netip.Addr) netip.Prefix {
	ip = ip.Unmap()
	prefix, _ := ip.Prefix(min(ip.BitLen(), 64)) // The length is valid.
	return prefix
}

// enter adds a connection, or returns nil if there is no room. If it displaces
// another, it calls that one's evict.
func (l *lobby) enter(from netip.Addr, now time.Time, evict func()) *visitor {
	l.mu.Lock()
	defer l.mu.Unlock()
	prefix := sourceOf(from)
	if len(l.visitors) >= lobbySize && !l.makeRoom(prefix, now) {
		return nil
	}
	if l.sources == nil {
		l.sources = map[netip.Prefix]*source{}
	}
	if l.sources[prefix] == nil {
		l.sources[prefix] = &source{prefix: prefix, turn: make(chan struct{}, 1)}
	}
	v := &visitor{l.sources[prefix], now, evict}
	v.source.count++
	l.visitors = append(l.visitors, v)
	return v
}

// makeRoom needs mu.
func (l *lobby) makeRoom(newcomer netip.Prefix, now time.Time) bool {
	// MaxFunc returns the first of equal elements, which is the oldest.
	victim := slices.MaxFunc(l.visitors, func(a, b *visitor) int { return a.source.count - b.source.count })
	count := 1
	if s := l.sources[newcomer]; s != nil {
		count += s.count
	}
	if victim.source.count <= count && now.Sub(victim.since) < l.grace {
		return false
	}
	l.remove(victim)
	victim.evict()
	return true
}

// leave removes a connection, unless it has left already.
func (l *lobby) leave(v *visitor) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.remove(v)
}

// remove needs mu.
func (l *lobby) remove(v *visitor) {
	if i := slices.Index(l.visitors, v); i >= 0 {
		l.visitors = slices.Delete(l.visitors, i, i+1)
		if v.source.count--; v.source.count == 0 {
			delete(l.sources, v.source.prefix)
		}
	}
}
