package filter

import (
	"cmp"
	"net/http"
	"sync"

	"causeway/lb/routing"
)

// maxOpenCounters limits the clients that have something counted at one time.
// Beyond it, new clients are rejected.
const maxOpenCounters = 1 << 18

// openCounts counts what each client has open. A counter exists only while it is
// not zero, and outlives route changes.
type openCounts struct {
	mu     sync.Mutex
	counts map[uint64]int
}

// holding is a list of the counters that a connection is counted in.
type holding struct {
	key  uint64
	next *holding
}

// released ends the list of a connection that has closed.
var released = new(holding)

func (h *holding) has(key uint64) bool {
	for ; h != nil; h = h.next {
		if h.key == key {
			return true
		}
	}
	return false
}

// take needs o.mu.
func (o *openCounts) take(key uint64, limit int) bool {
	n := o.counts[key]
	if n >= limit || (n == 0 && len(o.counts) >= maxOpenCounters) {
		return false
	}
	if o.counts == nil {
		o.counts = map[uint64]int{}
	}
	o.counts[key]++
	return true
}

// release needs o.mu.
func (o *openCounts) release(key uint64) {
	o.counts[key]--
	if o.counts[key] <= 0 {
		delete(o.counts, key)
	}
}

// hold counts the connection until it closes, and reports whether it is within
// the limit.
func (c *Conn) hold(key uint64, limit int) bool {
	if c.held.Load().has(key) {
		return true
	}

	o := &c.f.open
	o.mu.Lock()
	defer o.mu.Unlock()

	held := c.held.Load()
	switch {
	case held.has(key):
		return true
	case held == released || !o.take(key, limit):
		return false
	case !c.held.CompareAndSwap(held, &holding{key, held}): // It has just closed.
		o.release(key)
		return false
	}
	return true
}

// Closed implements [exchange.ClosingRouter].
func (c *Conn) Closed() {
	held := c.held.Swap(released)
	if held == nil || held == released {
		return
	}
	o := &c.f.open
	o.mu.Lock()
	defer o.mu.Unlock()
	for ; held != nil; held = held.next {
		o.release(held.key)
	}
}

// holdRequest counts the request until it ends, and reports whether it is within
// the limit.
func (q *quota) holdRequest(r *request, key uint64, limit int) bool {
	if q.isCounted(key) {
		return true
	}

	o := &r.conn.f.open
	o.mu.Lock()
	defer o.mu.Unlock()

	if !o.take(key, limit) {
		return false
	}

	q.noteCounted(key)
	r.plan.OnEnd(func() {
		o.mu.Lock()
		defer o.mu.Unlock()
		o.release(key)
	})
	return true
}

// Reasons for exchange.Record.Local.
const (
	tooManyConnections = "too many connections"
	tooManyRequests    = "too many concurrent requests"
)

func (q *quota) limitOpen(r *request, s *step) {
	if reason := q.exceedsOpen(r, s); reason != "" {
		r.respond(cmp.Or(s.ConnectionLimit.Status, http.StatusTooManyRequests), reason)
		r.plan.Close = reason == tooManyConnections && !r.isForwarded()
	}
}

// exceedsOpen counts the request and its connection, or returns why it cannot.
func (q *quota) exceedsOpen(r *request, s *step) (reason string) {
	l := s.ConnectionLimit
	if routing.Contains(l.Exempt, r.from.Address) {
		return ""
	}

	c := counterOf(s, l.Bucket, countsConnections)
	c.client = r.conn.subscriber(r.from.Address)
	switch {
	case l.Connections <= 0:
	case r.isForwarded():
		// The connection is a proxy's, and carries other clients' requests too.
		if !q.holdRequest(r, c.key(), l.Connections) {
			return tooManyConnections
		}
	case !r.conn.hold(c.key(), l.Connections):
		return tooManyConnections
	}
	c.counts = countsRequests
	if l.Requests > 0 && !q.holdRequest(r, c.key(), l.Requests) {
		return tooManyRequests
	}
	return ""
}

// holdStream counts a TCP or TLS connection, which is also one request in progress.
func (c *Conn) holdStream(s *step) bool {
	l := s.ConnectionLimit
	address := c.client.Address.Addr()
	if routing.Contains(l.Exempt, address) {
		return true
	}
	connections := counterOf(s, l.Bucket, countsConnections)
	connections.client = c.subscriber(address)
	requests := connections
	requests.counts = countsRequests
	return (l.Connections <= 0 || c.hold(connections.key(), l.Connections)) &&
		(l.Requests <= 0 || c.hold(requests.key(), l.Requests))
}
