package peering

import (
	"errors"
	"net/netip"
	"sync"
	"time"
)

const (
	// maxFailures limits the rejected tokens per address within failuresWithin.
	maxFailures     = 8
	failuresWithin  = time.Minute
	maxFailedSource = 1024 // addresses tracked
)

// attempts counts each source's recently rejected tokens.
type attempts struct {
	mu     sync.Mutex
	failed map[netip.Prefix][]time.Time
}

var errTooMany = errors.New("too many rejected tokens from this address: wait a minute")

// allowed returns errTooMany for a source that has failed too often.
func (a *attempts) allowed(source netip.Prefix, now time.Time) error {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.recent(source, now)) >= maxFailures {
		return errTooMany
	}
	return nil
}

func (a *attempts) fail(source netip.Prefix, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.failed == nil || len(a.failed) >= maxFailedSource {
		a.failed = map[netip.Prefix][]time.Time{} // counting cannot stop a client with this many addresses
	}
	a.failed[source] = append(a.recent(source, now), now)
}

// recent drops a source's expired failures and returns the rest. The caller
// must hold mu.
func (a *attempts) recent(source netip.Prefix, now time.Time) []time.Time {
	times := a.failed[source]
	for len(times) > 0 && now.Sub(times[0]) > failuresWithin {
		times = times[1:]
	}
	if len(times) == 0 {
		delete(a.failed, source)
	}
	return times
}
