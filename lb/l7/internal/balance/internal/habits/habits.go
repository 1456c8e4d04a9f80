// Package habits tells a hang from a quiet watch. Both look like a client that leaves
// while the backend is silent, so it learns what each path of a port usually does: whether
// its requests get an answer, whether its responses end by themselves, and how long they
// pause. Silence is a failure only where it is unusual (judge.go).
//
// A path that contains a name may never repeat. So each new path also teaches its
// families, which speak for the paths that have no habit of their own yet.
//
// The package does no I/O, and time is an input.
//
// A path includes the names of its query parameters, so that "?watch=true" is judged apart. It has
// a habit of answering after six answers, if its clients rarely leave without one.
package habits

import "time"

const (
	// prompt is the time to an answer that counts as soon, and ShortPause the longest
	// pause in a body that counts as none.
	prompt     = 3 * time.Second
	ShortPause = 250 * time.Millisecond

	// A score rises by one with each response, and falls by penalty with each harmless
	// silence. So a watch stays negative unless nearly all of its calls get an event.
	penalty            = 8
	minScore, maxScore = -24, 24
	// From firm on, a path has a habit. A family of fewFamily paths suggests one.
	firm      = 6
	fewFamily = 3

	// The lateness rises by lateStep with each late response, and falls by one with any
	// other. So it stays above oftenLate if more than a fifth are late.
	lateStep               = 4
	oftenLate, maxLateness = 8, 16
)

// habit is what a path does in one phase of its responses: until the answer, or after it.
type habit struct {
	// firmSince is when the score reached firm, in Unix nanoseconds.
	firmSince int64
	// longest is the longest recent wait, in milliseconds. It matters if it is oftenLate.
	longest  int32
	score    int8
	lateness int8
	// wasSilent means that the score has had a penalty.
	wasSilent bool
}

// succeed records that a response has got through the phase.
func (h *habit) succeed(now time.Time) {
	h.score = min(h.score+1, maxScore)
	if h.score == firm {
		h.firmSince = now.UnixNano()
	}
}

func (h *habit) penalize() {
	h.score = max(h.score-penalty, minScore)
	h.wasSilent = true
}

// waited records how long the backend took to continue, where more than limit is late.
func (h *habit) waited(wait, limit time.Duration) {
	if wait > limit {
		h.lateness = min(h.lateness+lateStep, maxLateness)
		h.longest = max(h.longest-h.longest/16, int32(min(wait, 24*time.Hour).Milliseconds()))
		return
	}

	h.lateness = max(h.lateness-1, 0)
	if h.lateness == 0 {
		h.longest = 0
	}
}

// usualWait returns how long the backend may take to continue, or 0 if it is rarely late.
func (h *habit) usualWait() time.Duration {
	if h.lateness < oftenLate {
		return 0
	}
	return time.Duration(h.longest) * time.Millisecond
}

// wasFirm reports whether the habit existed before a request began. A watch gets its
// events before its quiet calls end, and would otherwise seem to answer all of them.
func (h *habit) wasFirm(began time.Time) bool {
	return h.score >= firm && h.firmSince <= began.UnixNano()
}

func (h *habit) isSettled() bool { return h.score == maxScore && h.lateness == 0 }

// Expectation is what a path's requests usually get.
type Expectation uint8

const (
	Unknown Expectation = iota
	Answer
	// Silence means that they often get nothing until their clients leave.
	Silence
)

// Expects returns what a request is likely to get.
func (t *Table) Expects(keys Keys) Expectation {
	s := t.lock()
	defer s.mu.Unlock()

	switch h, level := s.find(keys).decisive(answering); {
	case h.score < 0:
		return Silence
	case suggests(h, level):
		return Answer
	}
	return Unknown
}

// SilentKey returns the key by which a request is expected to get [Silence], or 0.
func (t *Table) SilentKey(keys Keys) uint64 {
	s := t.lock()
	defer s.mu.Unlock()

	if h, level := s.find(keys).decisive(answering); h.score < 0 {
		return keys[level]
	}
	return 0
}

// HasAnswered reports whether a path or its family has had a few prompt answers, and has
// never been silent.
func (t *Table) HasAnswered(keys Keys) bool {
	s := t.lock()
	defer s.mu.Unlock()

	h, _ := s.find(keys).decisive(answering)
	return h.score >= fewFamily && !h.wasSilent && h.lateness == 0
}

// Correct records that a path's silence since some time has been a hang, and no habit.
func (t *Table) Correct(keys Keys, since time.Time) {
	s := t.lock()
	defer s.mu.Unlock()

	for _, p := range s.find(keys) {
		if p != nil && p.habits[answering].score < firm {
			p.habits[answering] = habit{score: 2 * firm, firmSince: since.UnixNano()}
		}
	}
}

// News is the set of a request's keys that have learned from its answer.
type News uint8

// Answered records that a request has got its first data, or a response without any.
func (t *Table) Answered(keys Keys, took time.Duration, now time.Time) News {
	s := t.lock()
	defer s.mu.Unlock()

	l := s.find(keys)
	for _, p := range l {
		if p != nil {
			p.drought = drought{}
		}
	}

	news := l.learners()
	s.update(keys, news, func(p *path) {
		p.habits[answering].succeed(now)
		p.habits[answering].waited(took, prompt)
	})
	return news
}

// Ended records that a response has ended by itself. news is from Answered, or 0, and
// pause is the longest in its body.
func (t *Table) Ended(keys Keys, news News, pause time.Duration, now time.Time) {
	s := t.lock()
	defer s.mu.Unlock()

	s.update(keys, news|1, func(p *path) {
		p.habits[ending].succeed(now)
		p.habits[ending].waited(pause, ShortPause)
	})
}
