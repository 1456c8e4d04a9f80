package dnswatch

import (
	"slices"
	"time"
)

const (
	// minPause and maxPause limit the time between lookups, whatever the TTL.
	minPause = time.Second
	maxPause = 30 * time.Second
	// idlePause is the time between lookups of a name that has no address, and the
	// longest while a fallback server answers.
	idlePause = 5 * time.Second

	// negativesNeeded answers in a row withdraw the addresses. A single one may come from
	// a zone whose record is being replaced.
	negativesNeeded = 3
	// maxNegativeTTL limits how long a negative answer is taken for a cache's copy of the previous one.
	maxNegativeTTL = 5 * time.Minute
	// failuresNeeded lookups in a row make a problem, and that many queries in a row make a
	// server count as down. A single one is a lost datagram.
	failuresNeeded = 3

	// rotations changes within rotationWindow are more than failovers explain.
	rotations      = 6
	rotationWindow = 5 * time.Minute
)

// history derives a state from successive lookups.
type history struct {
	State
	negatives, failures int
	changes             []time.Time
	// cachedUntil is when the name server forgets the last negative answer that has counted.
	cachedUntil time.Time
}

// record takes the result of a lookup, and returns the time until the next.
func (h *history) record(found answer, err error, now time.Time) time.Duration {
	if err != nil {
		h.failures++
		if h.failures == 1 {
			h.Failing = now
		}
		if h.failures == failuresNeeded {
			h.Problem = err.Error()
		}

		return minPause
	}
	h.failures = 0
	h.Problem = ""
	h.Failing = time.Time{}

	if len(found.addresses) == 0 {
		return h.recordNegative(found.ttl, now)
	}
	h.negatives = 0
	h.cachedUntil = time.Time{}

	h.changes = slices.DeleteFunc(h.changes, func(at time.Time) bool { return now.Sub(at) > rotationWindow })
	if h.Known && !slices.Equal(h.Addresses, found.addresses) {
		h.changes = append(h.changes, now)
	}
	h.Known = true
	h.Addresses = found.addresses
	h.Rotates = len(h.changes) >= rotations
	h.Fallback = found.fallback

	return min(max(found.ttl, minPause), maxPause)
}

// recordNegative is record for an answer without addresses.
func (h *history) recordNegative(ttl time.Duration, now time.Time) time.Duration {
	// Without addresses to keep, a copy is as good as a new answer.
	if len(h.Addresses) == 0 || !now.Before(h.cachedUntil) {
		h.negatives++
		h.cachedUntil = now.Add(min(ttl, maxNegativeTTL))
	}
	if h.negatives < negativesNeeded {
		return minPause
	}

	h.Known = true
	h.Addresses = nil
	h.Fallback = false
	return idlePause
}
