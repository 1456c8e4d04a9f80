package peering

import (
	"errors"
	"net/netip"
	"sync"
	"time"
)

const (
	// maxFailures limits the rejected tokens per address within failureWindow.
	maxFailures      = 8
	failureWindow    = time.Minute
	maxFailedSources = 1024 // addresses tracked
)

// failureLimiter counts each source's recently rejected tokens.
type failureLimiter struct {
	mu     sync.Mutex
	failed map[netip.Prefix][]time.Time
}

var errTooManyFailures = errors.New("too many rejected tokens from this address: wait a minute")

// allowed returns errTooManyFailures for a source that has failed too often.
func (a *failureLimiter) allowed(source netip.Prefix, now time.Time) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.recent(source, now)) >= maxFailures {
		return errTooManyFailures
	}
	return nil
}

func (a *failureLimiter) fail(source netip.Prefix, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.failed == nil || len(a.failed) >= maxFailedSources {
		a.failed = map[netip.Prefix][]time.Time{} // counting cannot stop a client with this many addresses
	}
	a.failed[source] = append(a.recent(source, now), now)
}

// recent drops a source's expired failures and returns the rest. The caller
// must hold mu.
func (a *failureLimiter) recent(source netip.Prefix, now time.Time) []time.Time {
	times := a.failed[source]
	for len(times) > 0 && now.Sub(times[0]) > failureWindow {
		times = times[1:]
	}
	if len(times) == 0 {
		delete(a.failed, source)
	}
	return times
}
