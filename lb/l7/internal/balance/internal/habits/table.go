package habits

import (
	"sync"
	"sync/atomic"
	"time"
)

// Keys has the hash of a request's path, followed by those of its families from the
// narrowest to the widest. A family is 0 if there is none.
type Keys [4]uint64

// Table holds the habits of a port's most used paths. The zero value is ready, and it is
// safe for concurrent use.
type Table struct {
	store atomic.Pointer[store]
	// busyUntil advances by lessonTime with each response that it learns from.
	busyUntil atomic.Int64
}

// The table learns from one response per lessonTime, after a burst of lessonBurst's worth.
const lessonTime, lessonBurst = 2 * time.Millisecond, time.Second

// A key may use any of the ways of one set.
const sets, ways = 32, 4

// store is allocated at the first request, because most of a node's ports get none.
type store struct {
	// familiar has the key of each path whose habits are both settled, and else 0. It is
	// read without mu.
	familiar [sets * ways]atomic.Uint64

	mu    sync.Mutex
	paths [sets * ways]path
	// doubted is the second in which a subscription's silence has last counted.
	doubted int64
}

// phase indexes a path's habits.
type phase uint8

const (
	answering phase = iota
	ending
)

type path struct {
	key     uint64
	habits  [2]habit
	drought drought
}

// strength is how much would be lost with the path.
func (p *path) strength() int8 { return max(p.habits[answering].score, -p.habits[answering].score) }

// firstSlot returns where a key's set begins.
func firstSlot(key uint64) int {
	const golden = 0x9e3779b97f4a7c15
	return int(key*golden>>32%sets) * ways
}

// IsFamiliar reports whether a path always answers and ends promptly. It takes no lock.
func (t *Table) IsFamiliar(key uint64) bool {
	s := t.store.Load()
	if s == nil || key == 0 {
		return false
	}

	first := firstSlot(key)
	for i := first; i < first+ways; i++ {
		if s.familiar[i].Load() == key {
			return true
		}
	}
	return false
}

// Learns reports whether a response on an unfamiliar path should be recorded. Paths with
// names never become familiar, and a busy port must not take the lock for each of them.
// now is an offset from any fixed moment. Concurrent updates may get lost.
func (t *Table) Learns(now time.Duration) bool {
	until := time.Duration(t.busyUntil.Load())
	if until > now+lessonBurst {
		return false
	}
	t.busyUntil.Store(int64(max(until, now) + lessonTime))
	return true
}

func (t *Table) lock() *store {
	if t.store.Load() == nil {
		t.store.CompareAndSwap(nil, new(store))
	}

	s := t.store.Load()
	s.mu.Lock()
	return s
}

// slotOf returns a key's slot, or -1.
func (s *store) slotOf(key uint64) int {
	first := firstSlot(key)
	for i := first; key != 0 && i < first+ways; i++ {
		if s.paths[i].key == key {
			return i
		}
	}
	return -1
}

// claim returns a slot for a new key, or -1. A frequent path keeps its slot against rare ones.
func (s *store) claim(key uint64) int {
	first := firstSlot(key)
	weakest := first
	for i := first + 1; i < first+ways; i++ {
		if s.paths[i].strength() < s.paths[weakest].strength() {
			weakest = i
		}
	}

	p := &s.paths[weakest]
	switch score := &p.habits[answering].score; {
	case *score > 1:
		*score--
	case *score < -1:
		*score++
	default:
		*p = path{key: key}
		return weakest
	}
	s.publish(weakest)
	return -1
}

// update changes the paths of some of the keys, and adds those that are missing.
func (s *store) update(keys Keys, which News, change func(*path)) {
	for level, key := range keys {
		if key == 0 || which&(1<<level) == 0 {
			continue
		}

		slot := s.slotOf(key)
		if slot < 0 {
			slot = s.claim(key)
		}
		if slot >= 0 {
			change(&s.paths[slot])
			s.publish(slot)
		}
	}
}

// publish updates a slot's entry in familiar.
func (s *store) publish(slot int) {
	var key uint64
	if p := &s.paths[slot]; p.habits[answering].isSettled() && p.habits[ending].isSettled() {
		key = p.key
	}
	if s.familiar[slot].Load() != key {
		s.familiar[slot].Store(key)
	}
}

// lineage has the paths of a request's keys, or nil for those that are new.
type lineage [len(Keys{})]*path

func (s *store) find(keys Keys) (l lineage) {
	for level, key := range keys {
		if slot := s.slotOf(key); slot >= 0 {
			l[level] = &s.paths[slot]
		}
	}
	return l
}

// learners returns the keys that learn from a request. A family learns only from members
// that are new, so that one busy path does not speak for its neighbors.
func (l lineage) learners() News {
	const own, narrowest, narrow, all = 0b0001, 0b0011, 0b0111, 0b1111
	switch {
	case l[0] != nil:
		return own
	case l[1] != nil && l[1].habits[answering].score >= firm:
		return narrowest
	case l[1] != nil || l[2] != nil:
		return narrow
	}
	return all
}

// decisive returns the narrowest habit that is firm or negative, or else the narrowest
// that suggests anything, or else the zero habit.
func (l lineage) decisive(ph phase) (h habit, level int) {
	for i, p := range l {
		if p == nil {
			continue
		}

		switch candidate := p.habits[ph]; {
		case candidate.score >= firm:
			return candidate, i
		case candidate.score < 0 && h.score == 0:
			return candidate, i
		case suggests(candidate, i) && h.score == 0:
			h = candidate
			level = i
		}
	}
	return h, level
}

// suggests reports whether a habit at a level of the keys is positive, if not yet firm.
func suggests(h habit, level int) bool { return h.score >= fewFamily || (level == 0 && h.score > 0) }
