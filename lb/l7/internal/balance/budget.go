package balance

import (
	"sync/atomic"
	"time"
)

// budget is a retry token bucket, as in Finagle. Each request deposits a
// fraction of a token and each retry takes a whole one, so retries cannot
// multiply the load when all backends fail.
type budget struct {
	tokens atomic.Int64 // in thousandths
	last   atomic.Int64 // last refill, in Unix nanoseconds
}

const (
	token = 1000
	// minRetryRate per second are always allowed, so that low-traffic services
	// can retry too.
	minRetryRate = 10
	// maxTokens is the bucket's capacity.
	maxTokens = 1000
)

func (b *budget) begin(now time.Time) {
	b.tokens.Store(minRetryRate * token)
	b.last.Store(now.UnixNano())
}

// deposit deposits percent of a token for a request.
func (b *budget) deposit(percent int) {
	if b.tokens.Load() < maxTokens*token {
		b.tokens.Add(int64(percent) * token / 100)
	}
}

// tick refills the bucket at minRetryRate per second. Refills stop once it
// holds a second's worth.
func (b *budget) tick(now time.Time) {
	passed := now.UnixNano() - b.last.Swap(now.UnixNano())
	if passed > 0 && b.tokens.Load() < minRetryRate*token {
		b.tokens.Add(min(passed, int64(time.Second)) * minRetryRate * token / int64(time.Second))
	}
}

func (b *budget) take() bool {
	for {
		have := b.tokens.Load()
		if have < token {
			return false
		}
		if b.tokens.CompareAndSwap(have, have-token) {
			return true
		}
	}
}

// Arrived counts a request for the retry budget.
func (p *Port) Arrived() { p.budget.deposit(p.Route().Options.RetryBudget) }

// Retry reports whether the route's Retries and the retry budget allow retry
// number attempt, counted from 1. If so, it charges the budget.
func (p *Port) Retry(attempt int) bool {
	if attempt > p.Route().Options.Retries || !p.budget.take() {
		return false
	}
	p.needTicks()
	return true
}
