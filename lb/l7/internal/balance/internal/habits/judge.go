package habits

import "time"

// Departure describes a request whose client has stopped waiting.
type Departure struct {
	Began, Now time.Time
	// Headers and Data say what the response had by then.
	Headers, Data bool
	// Silence is how long the backend had kept the body waiting, and LongestPause how long
	// it had done so before, between two parts.
	Silence, LongestPause time.Duration
	// Owed means that the framing promised more, as with a Content-Length.
	Owed bool
	// NoDeadline marks a gRPC call that its client was prepared to keep open for ever.
	NoDeadline bool
	// OthersAnswered is when the same backend last answered another request.
	OthersAnswered time.Time
	// ClusterAnswered means that its cluster has answered another request since Began.
	ClusterAnswered bool
}

const (
	// A client that leaves within minDataWait of the headers has wanted only those.
	minDataWait = 150 * time.Millisecond
	// minStall is the shortest silence after data that is a stall. It exceeds a
	// retransmission. blindStall replaces it on a path whose pauses are not known.
	minStall, blindStall = 400 * time.Millisecond, 900 * time.Millisecond
	// A client that leaves within minWatch was not watching.
	minWatch = time.Second
)

// Judge reports whether the backend was overdue when the client left, and learns from
// the departure. faded means that the path's recent hangs have turned out to be none.
func (t *Table) Judge(keys Keys, d *Departure) (overdue, faded bool) {
	s := t.lock()
	defer s.mu.Unlock()

	l := s.find(keys)
	if d.Data {
		return s.judgeRest(keys, l, d), false
	}

	overdue = s.judgeAnswer(keys, l, d)
	if overdue && s.fades(keys, d) {
		return false, true
	}

	if overdue && l[0] != nil {
		s.doubt(keys, d.Now)
	}
	return overdue, false
}

// judgeAnswer judges a departure before the first data.
//
// It is overdue if the path usually answers and, where that often takes over 3 s, the client has
// waited longer than usual. Without a habit, a departure before the headers is overdue if another
// cluster has answered such calls, or if the client gave up within 3 s, except in a gRPC call
// without a deadline.
func (s *store) judgeAnswer(keys Keys, l lineage, d *Departure) (overdue bool) {
	h, level := l.decisive(answering)
	waited := d.Now.Sub(d.Began)

	switch {
	case d.Headers && d.Silence < minDataWait:
		return false
	case d.Owed && d.Silence >= blindStall && waited > h.usualWait():
		return true
	case h.score >= 0 && !d.Headers && d.expectedMore(h):
		return waited > h.usualWait() // Even a path that has never answered may hang.
	case h.wasFirm(d.Began), suggests(h, level) && d.expectedMore(h):
		// A family vouches only once for a path that has never answered. It may be the one
		// watch among them.
		s.update(keys, l.missing(), func(p *path) { p.habits[answering].penalize() })
		return waited > h.usualWait()
	case waited >= minWatch:
		s.update(keys, l.learners(), func(p *path) { p.habits[answering].penalize() })
	}
	return false
}

// judgeRest judges a departure in the middle of a body.
//
// It is overdue if the silence has lasted for minStall and clearly exceeds the usual pauses, and if
// more was due: by the framing, or because the path's responses usually end by themselves.
func (s *store) judgeRest(keys Keys, l lineage, d *Departure) (overdue bool) {
	h, level := l.decisive(ending)
	limit := max(minStall, 2*d.LongestPause, h.usualWait()*3/2)
	if h.score <= 0 {
		limit = max(limit, blindStall)
	}

	// The path is known from its answer, and so is no longer new to its families.
	learners := News(0b0001)
	if l[0] == nil || l[0].habits[ending].score == 0 {
		learners = 0b0111
	}

	switch {
	case d.Silence < limit:
		s.update(keys, learners, func(p *path) { p.habits[ending].waited(d.LongestPause, ShortPause) })
		return false
	case d.Owed:
		return true
	case h.wasFirm(d.Began), suggests(h, level) && d.expectedMore(h):
		s.update(keys, l.neverEnded(level), func(p *path) { p.habits[ending].penalize() })
		return true
	}
	s.update(keys, learners, func(p *path) { p.habits[ending].penalize() })
	return false
}

// expectedMore guesses for a path without a firm habit. A client that gives up within
// seconds has expected a prompt response, unless the backend gives those only to some.
func (d *Departure) expectedMore(h habit) bool {
	waited := d.Now.Sub(d.Began)
	onlySome := !d.Data && h.score > 0 && waited >= minWatch && d.Now.Sub(d.OthersAnswered) < waited/2
	return waited <= prompt && !d.NoDeadline && !onlySome
}

// missing returns the keys that are narrower than the first with a firm habit, and new.
func (l lineage) missing() (keys News) {
	for level, p := range l {
		switch {
		case p == nil:
			keys |= 1 << level
		case suggests(p.habits[answering], level):
			return keys
		}
	}
	return keys
}

// neverEnded returns the keys below a level whose responses have never ended.
func (l lineage) neverEnded(below int) (keys News) {
	for level, p := range l[:below] {
		if p == nil || p.habits[ending].score == 0 {
			keys |= 1 << level
		}
	}
	return keys
}

// doubt follows an overdue answer. The path's next responses are timed again, because it
// may have become slow. And a subscription may have run out of events, so its habit fades
// unless some cluster keeps answering.
func (s *store) doubt(keys Keys, now time.Time) {
	s.update(keys, 0b0001, func(p *path) {
		h := &p.habits[answering]
		h.score = min(h.score, maxScore-1)

		if p.habits[ending].score <= 0 && h.score >= firm && s.doubted != now.Unix() {
			s.doubted = now.Unix()
			h.score--
		}
	})
}
