package latency

import "time"

const (
	// slowFactor times its cluster's typical latency makes a backend slow.
	slowFactor = 3
	// failurePenalty outweighs any number of requests at a working backend.
	failurePenalty = 1e6
	// A backend is avoided for longer after each bad response in a row.
	minHold = 100 * time.Millisecond
	maxHold = 8 * time.Second
	// On a quiet node that time would pass between two requests, so the backend
	// also misses some of its turns.
	minTurns = 16
	maxTurns = 128
)

// Backend is what a node has observed of one backend. Backends of about the same
// speed are equal, so that all nodes do not rush to the fastest.
type Backend struct {
	// penalty is how many times slower than typical its last response was, or 0
	// if that was normal. It applies until a hold ends.
	penalty       float64
	hold, until   time.Duration
	turns, missed int
}

func (b *Backend) avoided() bool { return b.penalty > 0 }

// Penalty returns the factor for the backend's cost, at least 1. It counts as
// a turn.
func (b *Backend) Penalty(now time.Duration) float64 {
	if b.avoided() && (now < b.until || b.missed < b.turns) {
		b.missed++
		return b.penalty
	}
	return 1
}

// Chosen records that the backend gets a request. If that tests whether it has
// recovered, no other follows before the response.
func (b *Backend) Chosen(now time.Duration) { b.until, b.missed = now+b.hold, 0 }

func (b *Backend) observe(now, took, typical time.Duration, failed bool) {
	switch {
	case failed:
		b.penalty = failurePenalty
	case typical > 0 && took > slowFactor*typical+minGain:
		b.penalty = float64(took) / float64(typical)
	default:
		*b = Backend{}
		return
	}
	b.hold = min(maxHold, max(minHold, 4*b.hold, 4*took))
	b.turns = min(maxTurns, max(minTurns, 4*b.turns))
	b.Chosen(now)
}
