package habits

import (
	"slices"
	"time"
)

// A long poll that catches up on a backlog acquires the habit of answering, and then seems
// to hang. But if no cluster answers a path for longer than it has ever been answered, the
// habit was the exception. So the outage of a path with a long record stays an outage.
const (
	minDrought = time.Minute
	// A cluster that answers nothing else either is more likely to hang, so the drought
	// must then be this many times as long.
	totalDrought = 10
)

// drought has the overdue calls of a path since its last answer in any cluster.
type drought struct {
	// since is in Unix nanoseconds.
	since int64
	calls int8
}

// fades records an overdue answer, and reports whether the path has now lost its habit.
//
// The drought must last as long as the path had been answered before, and at least a minute.
// Only clients that wait over 3 s count. Once the habit is lost, a hang of all clusters is no
// longer reported either. That happens soon only on a proxy that had just started.
func (s *store) fades(keys Keys, d *Departure) bool {
	if d.Owed || d.Now.Sub(d.Began) <= prompt {
		return false // No watch looks like that.
	}

	// The narrowest record of answers counts, even if a wider family vouches for it.
	l := s.find(keys)
	level := slices.IndexFunc(l[:], func(p *path) bool {
		return p != nil && p.habits[answering].score > 0
	})
	if level < 0 {
		return false
	}

	p := l[level]
	if p.drought.calls == 0 {
		p.drought.since = d.Began.UnixNano()
	}
	p.drought.calls = min(p.drought.calls+1, firm)

	limit := minDrought
	if h := p.habits[answering]; h.score >= firm {
		limit = max(limit, time.Duration(p.drought.since-h.firmSince))
	}
	if !d.ClusterAnswered {
		limit *= totalDrought
	}

	if p.drought.calls < firm || d.Now.Sub(time.Unix(0, p.drought.since)) < limit {
		return false
	}

	s.update(keys, 1<<level, func(p *path) {
		p.habits[answering] = habit{score: minScore, wasSilent: true}
		p.drought = drought{}
	})
	return true
}
