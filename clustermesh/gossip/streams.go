package gossip

import (
	"net"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/memberlist"

	"causeway/identity"
)

// streamObserver is a transport that reports its outgoing TCP connections to the
// pool. memberlist falls back to TCP when a UDP probe is lost or late, but does
// not report the result.
type streamObserver struct {
	nameTransport
	pool *pool
}

// DialAddressTimeout connects to a member. That takes one round trip, so it
// measures the RTT even if the tunnel is down and UDP probes time out too early.
func (t streamObserver) DialAddressTimeout(a memberlist.Address, timeout time.Duration) (net.Conn, error) {
	start := time.Now()
	conn, err := t.nameTransport.DialAddressTimeout(a, timeout)
	if err != nil {
		return nil, err
	}
	p := t.pool
	now := time.Now()
	name, err := parseName(a.Name)
	if err != nil {
		p.mu.Lock()
		name = p.joining[a.Name]
		p.mu.Unlock()
	}
	p.inbox.push(event{pool: p.name, at: now, kind: evDialed, node: name, rtt: now.Sub(start)})
	return &observedConn{Conn: conn, responded: sync.OnceFunc(func() { p.recordTCP(name) })}, nil
}

// observedConn calls responded when it receives data.
type observedConn struct {
	net.Conn
	responded func()
}

func (c *observedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.responded()
	}
	return n, err
}

// recordTCP records that a member has responded over TCP.
func (p *pool) recordTCP(name identity.NodeName) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if m, ok := p.members[name]; ok {
		m.lastTCP = time.Now()
		m.onlyTCP++
		p.members[name] = m
	}
}

// UDP counts as blocked if a member has not responded to it for blockedRounds
// rounds of probes, and has responded over TCP blockedResponses times since, the
// last of them in the second half of that time.
const (
	blockedRounds    = 5
	blockedResponses = 3
	minBlockedTime   = 4 * time.Second
)

// udpBlocked lists the members that respond to this node over TCP but not UDP.
// Being a member is no evidence, because indirect probes suffice for that.
func (p *pool) udpBlocked(now time.Time) (blocked []identity.NodeName) {
	members := p.snapshot()
	timeout := max(minBlockedTime, blockedRounds*time.Duration(len(members))*p.profile.ProbeInterval)
	for name, m := range members {
		if now.Sub(m.lastAck) > timeout && now.Sub(m.joined) > timeout &&
			m.onlyTCP >= blockedResponses && now.Sub(m.lastTCP) < timeout/2 {
			blocked = append(blocked, name)
		}
	}
	slices.SortFunc(blocked, compareNames)
	return blocked
}
