// Package share divides a bounded resource among clients, so that none can use
// it up.
//
// A client gets a slot while it holds fewer than four times the free ones. So a
// single client gets 80% of a pool, which suits a load balancer that stands for
// all clients, and n clients that grow together leave 1/(4n+1) of it free.
// Switches divide their packet buffers with this rule, as "dynamic thresholds".
package share

import (
	"net/netip"
	"sync"
)

// Priority is how many slots a client may hold for each free one.
type Priority int

const (
	// New is for new work.
	New Priority = 4
	// Admitted is for what admitted work needs in order to finish.
	Admitted Priority = 16
)

// Pool is a set of slots. Its exported fields must not change once it is in use.
type Pool[T any] struct {
	Capacity int
	// Light is the number of slots up to which a client is safe from eviction.
	Light int
	// Evict takes an evictable slot's value out of service, and reports whether
	// that was still possible. It must not block or call the pool.
	Evict func(T) bool

	mu      sync.Mutex
	used    int
	lost    uint64
	clients map[netip.Addr]*client[T]
	heavy   map[netip.Addr]*client[T] // those with more than Light
}

type client[T any] struct {
	address        netip.Addr
	held           int
	oldest, newest *Slot[T] // its evictable slots
}

// Slot is one unit of a pool. It must not be copied while it is held.
type Slot[T any] struct {
	Value T

	client       *client[T] // nil if it is not held
	older, newer *Slot[T]
}

// TryTake assigns s to a client that is within its share. s must not be held.
func (p *Pool[T]) TryTake(s *Slot[T], address netip.Addr, priority Priority) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	ok := p.withinShare(address, priority)
	if ok {
		p.assign(s, address)
	}
	return ok
}

// Take is like TryTake, but beyond the share it evicts the oldest evictable slot
// of the heaviest client that has one, unless that client holds fewer than this
// one. An eviction or a failure counts as a loss.
func (p *Pool[T]) Take(s *Slot[T], address netip.Addr, priority Priority) (evicted *Slot[T], ok bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.withinShare(address, priority) {
		p.lost++
		evicted = p.evict(p.held(address))
		if evicted == nil {
			return nil, false
		}
	}
	p.assign(s, address)
	return evicted, true
}

func (p *Pool[T]) held(address netip.Addr) int {
	if c := p.clients[address]; c != nil {
		return c.held
	}
	return 0
}

func (p *Pool[T]) withinShare(address netip.Addr, priority Priority) bool {
	return p.held(address)/int(priority) < p.Capacity-p.used
}

func (p *Pool[T]) assign(s *Slot[T], address netip.Addr) {
	if p.clients == nil {
		p.clients, p.heavy = map[netip.Addr]*client[T]{}, map[netip.Addr]*client[T]{}
	}
	s.client = p.clients[address]
	if s.client == nil {
		s.client = &client[T]{address: address}
		p.clients[address] = s.client
	}
	p.used++
	s.client.held++
	if s.client.held == p.Light+1 {
		p.heavy[address] = s.client
	}
}

func (p *Pool[T]) evict(minHeld int) *Slot[T] {
	var oldest *Slot[T]
	for _, c := range p.heavy {
		if c.oldest != nil && c.held >= minHeld {
			oldest = c.oldest
			minHeld = c.held
		}
	}
	for s := oldest; s != nil; s = s.newer {
		if p.Evict(s.Value) {
			p.release(s)
			return s
		}
	}
	return nil
}

// Release frees s, and reports whether it was still held.
func (p *Pool[T]) Release(s *Slot[T]) (held bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	held = s.client != nil
	if held {
		p.release(s)
	}
	return held
}

// Revoke frees s and counts a loss, if the client at address holds it.
func (p *Pool[T]) Revoke(s *Slot[T], address netip.Addr) (revoked bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	revoked = s.client != nil && s.client.address == address
	if revoked {
		p.lost++
		p.release(s)
	}
	return revoked
}

func (p *Pool[T]) release(s *Slot[T]) {
	c := s.client
	c.unlink(s)
	s.client = nil
	p.used--
	c.held--
	if c.held == p.Light {
		delete(p.heavy, c.address)
	}
	if c.held == 0 {
		delete(p.clients, c.address)
	}
}

// SetEvictable makes s its client's newest evictable slot, or protects it again.
func (p *Pool[T]) SetEvictable(s *Slot[T], evictable bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	c := s.client
	if c == nil {
		return
	}
	c.unlink(s)
	if !evictable {
		return
	}
	s.older = c.newest
	c.newest = s
	if s.older != nil {
		s.older.newer = s
	} else {
		c.oldest = s
	}
}

func (c *client[T]) unlink(s *Slot[T]) {
	if s.older != nil {
		s.older.newer = s.newer
	} else if c.oldest == s {
		c.oldest = s.newer
	}
	if s.newer != nil {
		s.newer.older = s.older
	} else if c.newest == s {
		c.newest = s.older
	}
	s.older = nil
	s.newer = nil
}

// Usage describes a pool.
type Usage struct {
	Used, Capacity int
	Lost           uint64
	// Heaviest is invalid if no client has more than Pool.Light slots.
	Heaviest     netip.Addr
	HeaviestUsed int
}

// Usage returns the pool's current use.
func (p *Pool[T]) Usage() Usage {
	p.mu.Lock()
	defer p.mu.Unlock()
	u := Usage{Used: p.used, Capacity: p.Capacity, Lost: p.lost}
	for _, c := range p.heavy {
		if c.held > u.HeaviestUsed && c.address.IsValid() {
			u.Heaviest = c.address
			u.HeaviestUsed = c.held
		}
	}
	return u
}
