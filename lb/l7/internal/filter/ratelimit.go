package filter

import (
	"cmp"
	"hash/maphash"
	"net/http"
	"net/netip"
	"strconv"
	"sync"
	"time"

	"causeway/internal/routing"
	"causeway/lb/l7/exchange"
)

// maxLimited is how many clients a generation of the limiter remembers.
const maxLimited = 1 << 16

// limiter implements the generic cell rate algorithm (GCRA), which stores one
// timestamp per client. It keeps two generations, so that the least recent
// clients are evicted first, and it outlives route changes.
type limiter struct {
	mu                sync.Mutex
	current, previous map[uint64]time.Duration // when each bucket is full again
}

var (
	limiterEpoch = time.Now()
	limiterSeed  = maphash.MakeSeed()
)

type bucket struct {
	route  routing.ID
	per    time.Duration
	client netip.Addr
}

func (r *request) limit(s *step) {
	l := s.RateLimit
	if routing.Contains(l.Exempt, r.from.Address) {
		return
	}
	client := r.from.Address
	if client.Is6() {
		// One subscriber has a whole /64.
		client = netip.PrefixFrom(client, 64).Masked().Addr()
	}
	key := maphash.Comparable(limiterSeed, bucket{*s.owner, l.Per, client})
	if wait := r.conn.f.limiter.take(key, l, time.Since(limiterEpoch)); wait > 0 {
		r.editResponse(exchange.Set, "retry-after", strconv.Itoa(int(wait/time.Second)+1))
		r.respond(cmp.Or(l.Status, http.StatusTooManyRequests), "rate limited")
	}
}

// take admits a request and returns 0, or returns the wait until it would be
// admitted.
func (m *limiter) take(key uint64, l *routing.RateLimit, now time.Duration) (wait time.Duration) {
	interval := l.Per / time.Duration(max(l.Requests, 1))
	m.mu.Lock()
	defer m.mu.Unlock()
	full, known := m.current[key]
	if !known {
		if full = m.previous[key]; m.current == nil || len(m.current) >= maxLimited {
			m.current, m.previous = map[uint64]time.Duration{}, m.current
		}
	}
	full = max(full, now)
	if wait = max(full-now-time.Duration(l.Burst)*interval, 0); wait == 0 {
		full += interval
	}
	m.current[key] = full
	return wait
}
