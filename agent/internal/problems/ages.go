package problems

import (
	"cmp"
	"sync"
	"time"

	"causeway/internal/problem"
	"causeway/observe/api"
)

// maxGap is the longest time between two reports from which a change is still dated. It
// covers Prometheus' default scrape interval.
const maxGap = 90 * time.Second

// ages dates states that are computed only on request, by comparing each report with the one
// before. A state that began while nobody asked has no age.
//
// An age is shown once it is three times the gap between those two reports. Problems of lost
// clusters, nodes, paths and etcds, of drains and of some retried tasks have their own dates.
type ages[State comparable] struct {
	mu     sync.Mutex
	asked  time.Time
	states map[State]firstSeen
}

// firstSeen is when a state was first reported. It began up to gap earlier.
type firstSeen struct {
	at  time.Time
	gap time.Duration
}

// since returns the zero time until the age is right to within a quarter.
func (s firstSeen) since(now time.Time) time.Time {
	if s.at.IsZero() || now.Sub(s.at) < 3*s.gap {
		return time.Time{}
	}
	return s.at.UTC().Truncate(time.Second)
}

// update takes the current states, and returns when each began, or the zero time.
func (a *ages[State]) update(states []State) []time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	now := time.Now()
	gap := now.Sub(a.asked)

	since := make([]time.Time, len(states))
	next := make(map[State]firstSeen, len(states))
	for i, state := range states {
		first, known := a.states[state]
		switch {
		case gap > maxGap: // It may have ended and begun again.
			first = firstSeen{}
		case !known:
			first = firstSeen{at: now, gap: gap}
		}
		since[i] = first.since(now)
		next[state] = first
	}

	a.asked = now
	a.states = next
	return since
}

// date gives a start to the problems whose producers state none. Those that share a key
// get none, because it could be that of any of them.
func (t *Table) date(found problem.List) {
	keys := make([]problem.Key, len(found))
	count := map[problem.Key]int{}
	for i, p := range found {
		keys[i] = p.Key()
		count[keys[i]]++
	}

	for i, since := range t.problemAges.update(keys) {
		if count[keys[i]] == 1 {
			found[i].Since = cmp.Or(found[i].Since, since)
		}
	}
}

type peerState struct{ name, state string }

// PeerStatesSeen takes all peers, and returns when each was first seen in its state, or the
// zero time. That dates the changes that leave no time in the shared tables.
func (t *Table) PeerStatesSeen(peers []api.Peer) []time.Time {
	states := make([]peerState, len(peers))
	for i, p := range peers {
		states[i] = peerState{name: p.Name, state: p.State}
	}
	return t.peerAges.update(states)
}
