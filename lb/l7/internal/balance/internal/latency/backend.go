package latency

import "time"

const (
	// slowFactor times its cluster's typical latency makes a backend slow.
	slowFactor = 3
	// Where requests differ in cost, it takes spreadFactor times their spread more.
	// Otherwise most backends would be avoided, and the rest overloaded.
	spreadFactor = 20
	// FailurePenalty outweighs any number of requests at a working backend.
	FailurePenalty = 1e6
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
	// lastNormal is when the latest request with a normal response began, and judged
	// when the hold last grew.
	lastNormal, judged time.Duration
}

// Avoided reports whether its last response was slow or a failure.
//
// Slow means over three times its cluster's typical time.
func (b *Backend) Avoided() bool { return b.penalty > 0 }

// Penalty returns the factor for the backend's cost, at least 1. It counts as
// a turn.
func (b *Backend) Penalty(now time.Duration) float64 {
	if b.Avoided() && (now < b.until || b.missed < b.turns) {
		b.missed++
		return b.penalty
	}
	return 1
}

// Chosen records that the backend gets a request. If that tests whether it has
// recovered, no other follows before the response.
func (b *Backend) Chosen(now time.Duration) {
	b.until = now + b.hold
	b.missed = 0
}

func (b *Backend) observe(now, took time.Duration, cluster *estimate, failed bool) {
	typical := cluster.typical
	began := now - took
	switch slow := slowFactor*typical + minGain; {
	case failed:
		b.penalty = FailurePenalty
	case typical == 0 || took <= slow:
		*b = Backend{lastNormal: max(b.lastNormal, began)}
		return
	case !b.Avoided() && (began < b.lastNormal || took <= slow+spreadFactor*(cluster.spread-typical/8)):
		return // The request was costly: a later one has overtaken it, or such are common.
	default:
		b.penalty = float64(took) / float64(typical)
	}
	if b.hold > 0 && began < b.judged {
		return // One stall delays all open requests, and must count once.
	}

	b.judged = now
	b.hold = min(maxHold, max(minHold, 4*b.hold, 4*took))
	b.turns = min(maxTurns, max(minTurns, 4*b.turns))
	b.Chosen(now)
}
