package flow

import (
	"cmp"
	"slices"
	"time"

	"causeway/internal/wait"
)

// failureBuffer keeps the drops and failures that a Store's ring has overwritten,
// so that successes cannot evict them.
type failureBuffer struct {
	capacity int
	records  []*Record // by Sequence
	// complete is the time of the latest one that was lost or overwritten.
	complete time.Time
}

// keep takes each record that leaves the ring.
func (b *failureBuffer) keep(r *Record) {
	if r.Verdict != Dropped && r.Failure() == "" {
		return
	}
	b.records = append(b.records, r)
	if len(b.records) > b.capacity {
		b.complete = wait.Latest(b.complete, b.records[0].Time)
		b.records[0], b.records = nil, b.records[1:]
	}
}

func (b *failureBuffer) at(sequence uint64) *Record {
	i, found := slices.BinarySearchFunc(b.records, sequence, func(r *Record, n uint64) int {
		return cmp.Compare(r.Sequence, n)
	})
	if !found {
		return nil
	}
	return b.records[i]
}

// failuresBefore returns the sequence numbers of the kept failures below a limit.
func (s *Store) failuresBefore(limit uint64) (sequences []uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.failures.records {
		if r.Sequence < limit {
			sequences = append(sequences, r.Sequence)
		}
	}
	return sequences
}

// OnlyFailures reports whether q selects nothing but drops and failures, which
// reach back further than other records.
func (q Query) OnlyFailures() bool {
	return len(q.Include) > 0 && !slices.ContainsFunc(q.Include, func(f Filter) bool {
		return len(f.Failures) == 0 && len(f.Reasons) == 0 && !only(f.Verdicts, Dropped) && !only(f.Kinds, KindDrop) &&
			(len(f.Statuses) == 0 || slices.ContainsFunc(f.Statuses, func(s string) bool { return s < "5" }))
	})
}

func only[T comparable](values []T, want T) bool {
	return len(values) > 0 && !slices.ContainsFunc(values, func(v T) bool { return v != want })
}

// Reach returns the time since which the node has every record that q selects. It
// is zero if that is unknown, as for a node that has not responded.
func (n NodeState) Reach(q Query) time.Time {
	switch {
	case n.Error != "":
		return time.Time{}
	case q.OnlyFailures() && !n.FailuresComplete.IsZero():
		return n.FailuresComplete
	}
	return n.Complete
}

// Reach is how far back the result of a query is complete. Before that, the lack
// of a record proves nothing. Nodes that did not respond are not considered.
type Reach struct {
	// Since is the time from which all nodes have all matching records. It is not
	// before the query's Since, and zero if neither limits the result.
	Since time.Time `json:"since,omitzero"`
	// Short lists the nodes whose records begin after the query's Since, those with
	// the shortest history first. Without a Since, it lists those that have lost or
	// overwritten records since they started.
	Short []NodeReach `json:"short,omitempty"`
}

// NodeReach is the time since which one node has all matching records.
type NodeReach struct {
	Node  string    `json:"node"`
	Since time.Time `json:"since"`
	// Started means that its agent started then, and has lost nothing since.
	Started bool `json:"started,omitempty"`
}

// Reach computes a result's reach from the states in its items.
func (q Query) Reach(nodes []NodeState) Reach {
	reach := Reach{Since: q.Since}
	for _, n := range nodes {
		since := n.Reach(q)
		started := since.Equal(n.Started)
		if since.After(q.Since) && !(started && q.Since.IsZero()) {
			reach.Short = append(reach.Short, NodeReach{n.Node, since, started})
		}
		reach.Since = wait.Latest(reach.Since, since)
	}
	slices.SortFunc(reach.Short, func(a, b NodeReach) int {
		return cmp.Or(b.Since.Compare(a.Since), cmp.Compare(a.Node, b.Node))
	})
	return reach
}
