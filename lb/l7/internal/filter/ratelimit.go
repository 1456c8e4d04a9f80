package filter

import (
	"cmp"
	"hash/maphash"
	"math"
	"net/http"
	"strconv"
	"sync"
	"time"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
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

var limiterEpoch = time.Now()

func (q *quota) limitRate(r *request, s *step) {
	if wait := q.rateWait(r, s); wait > 0 {
		r.editResponse(exchange.Set, "retry-after", strconv.Itoa(int(wait/time.Second)+1))
		r.plan.Response = append(r.plan.Response, s.edits...)
		r.respond(cmp.Or(s.RateLimit.Status, http.StatusTooManyRequests), "rate limited")
	}
}

// rateWait counts the request and returns 0, or returns how long it is too early.
func (q *quota) rateWait(r *request, s *step) time.Duration {
	l := s.RateLimit
	if routing.Contains(l.Exempt, r.from.Address) {
		return 0
	}

	c := counterOf(s, l.Bucket, countsRate)
	var value []byte
	c.per = l.Per
	if l.Header != "" {
		value = r.Headers.Field(l.Header)
	}

	switch {
	case l.Shared:
	case len(value) > 0:
		c.header, c.perUser = maphash.Bytes(hashSeed, value), exchange.Removes(r.plan.Request, l.Header)
	default:
		c.client = r.conn.subscriber(r.from.Address)
	}
	key := c.key()

	// Two limits of one route can share a counter and differ in their rates.
	if l.Bucket != "" && q.isCounted(key) {
		return 0
	}

	wait := r.conn.f.limiter.take(key, l, time.Since(limiterEpoch))
	if wait == 0 {
		q.noteCounted(key)
	}
	return wait
}

// take admits a request and returns 0, or returns the wait until it would be
// admitted.
func (m *limiter) take(key uint64, l *routing.RateLimit, now time.Duration) (wait time.Duration) {
	interval := l.Per / time.Duration(max(l.Requests, 1))
	// A huge burst must not overflow.
	allowance := min(time.Duration(max(l.Burst, 0)), math.MaxInt64/2/max(interval, 1)) * interval

	m.mu.Lock()
	defer m.mu.Unlock()

	full, known := m.current[key]
	if !known {
		full = m.previous[key]
		if m.current == nil || len(m.current) >= maxLimited {
			m.current, m.previous = map[uint64]time.Duration{}, m.current
		}
	}

	full = max(full, now)
	wait = max(full-now-allowance, 0)
	if wait == 0 {
		full += interval
	}
	m.current[key] = full
	return wait
}
