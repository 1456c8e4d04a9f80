package server

import (
	"hash/maphash"
	"net/netip"
	"sync"
	"time"
)

// networkOf returns the network that shares a client's limits.
func networkOf(client netip.Addr) netip.Prefix {
	client = client.Unmap().WithZone("")
	bits := 56
	if client.Is4() {
		bits = 24
	}
	return netip.PrefixFrom(client, bits).Masked()
}

// limitAction is what happens to a UDP query.
type limitAction int

const (
	allow limitAction = iota
	drop
	truncate
)

// limiterBuckets fixes the limiter's memory at 1 MiB, however many sources are
// forged. Networks that share a bucket share its limit.
const limiterBuckets = 1 << 16

// limiter limits the rate of UDP responses per network, so that queries with a
// forged source cannot flood that address.
type limiter struct {
	seed  maphash.Seed
	start time.Time

	mu      sync.Mutex
	buckets [limiterBuckets]bucket
}

type bucket struct {
	// paidUntil is when, after start, the responses so far will be within the rate.
	paidUntil time.Duration
	// dropped is true if the last query over the limit was dropped.
	dropped bool
}

func newLimiter(now time.Time) *limiter { return &limiter{seed: maphash.MakeSeed(), start: now} }

// admit allows rate responses per second, and as many in a burst. Every second
// query beyond that gets a truncated response, which is no larger than the query
// and lets a real client at a forged address continue over TCP.
func (l *limiter) admit(network netip.Prefix, rate int64, now time.Time) limitAction {
	if rate <= 0 {
		return allow
	}
	b := &l.buckets[maphash.Comparable(l.seed, network.Addr().As16())%limiterBuckets]
	elapsed := now.Sub(l.start)
	l.mu.Lock()
	defer l.mu.Unlock()
	if next := max(b.paidUntil, elapsed) + time.Second/time.Duration(rate); next <= elapsed+time.Second {
		b.paidUntil = next
		return allow
	}
	b.dropped = !b.dropped
	if b.dropped {
		return drop
	}
	return truncate
}

// Limits of open TCP connections.
const (
	maxConnections        = 2048
	maxNetworkConnections = 128
)

// connectionLimit keeps one network from taking all TCP connections.
type connectionLimit struct {
	mu    sync.Mutex
	total int
	open  map[netip.Prefix]int
}

func (l *connectionLimit) acquire(network netip.Prefix) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.total >= maxConnections || l.open[network] >= maxNetworkConnections {
		return false
	}
	if l.open == nil {
		l.open = map[netip.Prefix]int{}
	}
	l.total++
	l.open[network]++
	return true
}

func (l *connectionLimit) release(network netip.Prefix) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.total--
	l.open[network]--
	if l.open[network] == 0 {
		delete(l.open, network)
	}
}
