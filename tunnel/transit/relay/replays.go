package relay

import (
	"sync"
	"time"

	"causeway/tunnel/transit/internal/wire"
)

const (
	// stampTolerance is how far a fresh stamp may be from the listener's clock.
	stampTolerance = time.Minute
	// maxRecent limits the stamps per key that count as fresh within twice the
	// tolerance. Only the key's holder can make them.
	maxRecent = 1 << 14
	// maxUndated is how many other stamps per key are remembered at least.
	maxUndated = 1024
)

// freshness is what a listener knows about the first message of a handshake,
// once its MAC is verified. Each kind has its own limits, and none is rejected:
// the rest of the handshake decides.
type freshness int

const (
	// fresh is a recent stamp, seen for the first time.
	fresh freshness = iota
	// undated may be an old replay, or come from a wrong clock.
	undated
	// repeated is a replay, or the original if a copy has overtaken it.
	repeated
)

// replayFilter remembers the stamps of one key. Undated ones are kept apart, so
// that replaying an archive does not make it forget a recent one.
type replayFilter struct {
	mu              sync.Mutex
	recent, undated stampSet
	rotated         time.Time // when recent was last rotated
}

// classify records a stamp and returns its freshness.
func (f *replayFilter) classify(s wire.Stamp, now time.Time) freshness {
	f.mu.Lock()
	defer f.mu.Unlock()
	// A stamp can be within the tolerance for this long. Like stamps, rotation
	// follows the wall clock.
	now = now.Round(0)
	if now.Sub(f.rotated).Abs() > 2*stampTolerance {
		f.recent.rotate()
		f.rotated = now
	}
	switch {
	case f.recent.has(s) || f.undated.has(s):
		return repeated
	case s.Within(stampTolerance, now) && len(f.recent.current) < maxRecent:
		f.recent.add(s)
		return fresh
	case len(f.undated.current) >= maxUndated:
		f.undated.rotate()
	}
	f.undated.add(s)
	return undated
}

// stampSet forgets a stamp at the second rotation after it was added.
type stampSet struct{ current, previous map[wire.Stamp]bool }

func (s *stampSet) has(stamp wire.Stamp) bool { return s.current[stamp] || s.previous[stamp] }

func (s *stampSet) add(stamp wire.Stamp) {
	if s.current == nil {
		s.current = map[wire.Stamp]bool{}
	}
	s.current[stamp] = true
}

func (s *stampSet) rotate() { s.current, s.previous = nil, s.current }
