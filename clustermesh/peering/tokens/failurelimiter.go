package tokens

import (
	"errors"
	"net/netip"
	"sync"
	"time"
)

const (
	// MaxFailures limits the rejected tokens per address within FailureWindow.
	MaxFailures      = 8
	FailureWindow    = time.Minute
	maxFailedSources = 1024 // addresses tracked
)

// FailureLimiter counts each source's recently rejected tokens.
type FailureLimiter struct {
	mu     sync.Mutex
	failed map[netip.Prefix][]time.Time
}

var ErrTooManyFailures = errors.New("too many rejected tokens from this address: wait a minute")

// Allowed returns ErrTooManyFailures for a source that has failed too often.
func (a *FailureLimiter) Allowed(source netip.Prefix, now time.Time) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.recent(source, now)) >= MaxFailures {
		return ErrTooManyFailures
	}
	return nil
}

func (a *FailureLimiter) Fail(source netip.Prefix, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.failed == nil || len(a.failed) >= maxFailedSources {
		a.failed = map[netip.Prefix][]time.Time{} // counting cannot stop a client with this many addresses
	}
	a.failed[source] = append(a.recent(source, now), now)
}

// recent drops a source's expired failures and returns the rest. The caller
// must hold mu.
func (a *FailureLimiter) recent(source netip.Prefix, now time.Time) []time.Time {
	times := a.failed[source]
	for len(times) > 0 && now.Sub(times[0]) > FailureWindow {
		times = times[1:]
	}
	if len(times) == 0 {
		delete(a.failed, source)
	}
	return times
}
