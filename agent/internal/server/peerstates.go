package server

import (
	"cmp"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/agent/internal/history"
	"causeway/clustermesh/peering"
	"causeway/identity"
	"causeway/observe/api"
)

// maxGap is the longest time between two reports from which a change is still dated. It
// covers Prometheus' default scrape interval.
const maxGap = 90 * time.Second

// ages dates states that are computed only on request, by comparing each report with the one
// before. A state that began while nobody asked has no age.
type ages struct {
	mu     sync.Mutex
	asked  time.Time
	states map[string]sighting
}

// sighting is when a state was first reported. It began up to gap earlier.
type sighting struct {
	at  time.Time
	gap time.Duration
}

// since returns the zero time until the age is right to within a quarter.
func (s sighting) since(now time.Time) time.Time {
	if s.at.IsZero() || now.Sub(s.at) < 3*s.gap {
		return time.Time{}
	}
	return s.at.UTC().Truncate(time.Second)
}

// update takes the current states, and returns when each began, or the zero time.
func (a *ages) update(states []string, now time.Time) []time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()
	gap := now.Sub(a.asked)

	since := make([]time.Time, len(states))
	next := make(map[string]sighting, len(states))
	for i, state := range states {
		first, known := a.states[state]
		switch {
		case gap > maxGap: // It may have ended and begun again.
			first = sighting{}
		case !known:
			first = sighting{at: now, gap: gap}
		}
		since[i] = first.since(now)
		next[state] = first
	}

	a.asked = now
	a.states = next
	return since
}

// date sets Since in the problems that lack it. Messages hold changing numbers, so a problem
// is known by its kind, and is dated only if it is the only one of that kind.
func (a *ages) date(problems []api.Problem, now time.Time) {
	kinds := make([]string, len(problems))
	count := map[string]int{}
	for i, p := range problems {
		kinds[i] = p.ID + "/" + p.Code + "/" + p.Cluster
		count[kinds[i]]++
	}

	for i, since := range a.update(kinds, now) {
		if count[kinds[i]] == 1 {
			problems[i].Since = cmp.Or(problems[i].Since, since)
		}
	}
}

// withStateAges sets the peers' StateSince.
func (s *Server) withStateAges(peers []api.Peer) []api.Peer {
	states := make([]string, len(peers))
	for i, p := range peers {
		states[i] = p.Name + "/" + p.State
	}
	observed := s.peerAges.update(states, time.Now())
	txn := s.read()

	for i := range peers {
		p := &peers[i]
		switch peering.State(p.State) {
		case peering.Joining, peering.Left:
			p.StateSince = p.Since
		case peering.Connected:
			p.StateSince = latest(p.Since, observed[i])
			if s.History != nil {
				p.StateSince = latest(p.StateSince, s.History.PeerReturned(p.Name))
			}
		default:
			p.StateSince = cmp.Or(s.peerLostSince(txn, p.Name), observed[i])
		}
	}
	return peers
}

func latest(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// peerLostSince returns when gossip, this node's probes or the watch of its etcd lost a peer,
// or the zero time if none of them has.
func (s *Server) peerLostSince(txn statedb.ReadTxn, peer string) time.Time {
	var probeFailures []time.Time
	var firstFailure time.Time
	for row := range s.Tables.Liveness.Prefix(txn, s.Tables.Liveness.ByKey(peer+"/")) {
		if l := row.Object; !l.ProbeFailed.IsZero() {
			probeFailures = append(probeFailures, l.ProbeFailed)
			if l.State == identity.NodeAlive && (firstFailure.IsZero() || l.ProbeFailed.Before(firstFailure)) {
				firstFailure = l.ProbeFailed
			}
		}
	}

	if row, _, ok := s.Tables.Reaches.Get(txn, s.Tables.Reaches.ByKey(peer)); ok {
		switch row.Object.State {
		case identity.Unreachable:
			return history.OutageStart(row.Object, probeFailures)
		case identity.ReachControlPlaneDown:
			return row.Object.Since
		}
	}

	if c := s.Channels.Get(peer); c != nil && !c.Store.Status().Connected {
		return c.Store.Status().LastContact
	}
	return firstFailure
}
