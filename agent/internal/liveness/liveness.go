// Package liveness is the only writer of the liveness and reachability tables.
// It detects nothing itself: gossip and package pathcheck do.
package liveness

import (
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/cilium/statedb"

	"causeway/agent/internal/pathcheck"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
)

// Tables is the part of [table.Tables] that this package uses. The whole type
// would make it slow to compile.
type Tables struct {
	DB       *statedb.DB
	Liveness table.Table[identity.Liveness]
	Reaches  table.Table[identity.Reach]
}

// Writer merges the reports of gossip, this node's own verdicts and the
// revoked nodes into the liveness and reachability tables.
type Writer struct {
	tables Tables
	self   identity.NodeName

	// updating guards the last reports, and serializes writes.
	updating       sync.Mutex
	nodes, revoked []identity.Liveness
	clusters       []identity.Reach
	accused        pathcheck.Accusations
	verdicts       map[identity.NodeName]pathcheck.Verdict
	// stale is true if the liveness table may differ from the reports.
	stale bool
	// onAccused, if non-nil, receives the nodes to verify after each report of gossip.
	onAccused func(pathcheck.Accusations)

	failure problem.Failure // of writing the tables
}

// NewWriter returns the writer of the node self.
func NewWriter(tables Tables, self identity.NodeName) *Writer {
	return &Writer{tables: tables, self: self}
}

// SetGossip replaces gossip's report on nodes and clusters.
func (l *Writer) SetGossip(nodes []identity.Liveness, clusters []identity.Reach) {
	accused := pathcheck.Accused(l.self, nodes, clusters)
	l.update(func() {
		// Most reports only change a cluster's RTT.
		l.stale = l.stale || !slices.Equal(nodes, l.nodes) || !maps.Equal(accused, l.accused)
		l.nodes = nodes
		l.clusters = clusters
		l.accused = accused
		if l.onAccused != nil {
			l.onAccused(pathcheck.Unwatched(l.self, nodes, accused))
		}
	})
}

// SetVerdicts replaces the results of this node's own path checks.
func (l *Writer) SetVerdicts(verdicts map[identity.NodeName]pathcheck.Verdict) {
	l.update(func() {
		l.verdicts = verdicts
		l.stale = true
	})
}

// Notify sets the receiver of gossip's accusations. Call it before gossip runs.
func (l *Writer) Notify(f func(pathcheck.Accusations)) {
	l.updating.Lock()
	defer l.updating.Unlock()
	l.onAccused = f
}

// SetRevoked replaces the rows of revoked nodes, which override all reports.
func (l *Writer) SetRevoked(nodes []identity.Liveness) {
	l.update(func() {
		l.revoked = nodes
		l.stale = true
	})
}

// update changes the reports, and writes the tables.
func (l *Writer) update(change func()) {
	l.updating.Lock()
	defer l.updating.Unlock()
	change()
	l.failure.Set(l.write())
}

func (l *Writer) write() error {
	t := l.tables
	txn := t.DB.WriteTxn(t.Liveness, t.Reaches)
	defer txn.Abort()
	if l.stale {
		nodes := withRevoked(pathcheck.Merge(l.nodes, l.accused, l.verdicts), l.revoked)
		if err := replace(txn, t.Liveness, nodes, func(a, b identity.Liveness) bool { return a == b }); err != nil {
			return err
		}
	}
	sameReach := func(a, b identity.Reach) bool { return reflect.DeepEqual(a, b) }
	if err := replace(txn, t.Reaches, l.clusters, sameReach); err != nil {
		return err
	}
	txn.Commit()
	l.stale = false
	return nil
}

// Row returns a node's merged row, or the zero value. It takes no lock.
func (l *Writer) Row(node identity.NodeName) identity.Liveness {
	t := l.tables
	if row, _, ok := t.Liveness.Get(t.DB.ReadTxn(), t.Liveness.ByKey(node.String())); ok {
		return row.Object
	}
	return identity.Liveness{}
}

// Problems returns the last failure to write the tables, if any.
func (l *Writer) Problems() problem.List {
	return l.failure.Report(func(err error) problem.Problem {
		return problem.New(problem.Gossip, "failed to apply node liveness: %v", err)
	})
}

// withRevoked replaces gossip's rows for revoked nodes.
func withRevoked(nodes, revoked []identity.Liveness) []identity.Liveness {
	return append(slices.DeleteFunc(slices.Clone(nodes), func(n identity.Liveness) bool {
		return slices.ContainsFunc(revoked, func(r identity.Liveness) bool { return r.NodeName() == n.NodeName() })
	}), revoked...)
}

// replace sets the contents of a table to objects.
func replace[T any](txn statedb.WriteTxn, rows table.Table[T], objects []T, equal func(a, b T) bool) error {
	want := make(map[string]struct{}, len(objects))
	for _, o := range objects {
		want[rows.Key(o)] = struct{}{}
		if _, err := table.Put(txn, rows, o, equal); err != nil {
			return err
		}
	}
	if rows.NumObjects(txn) == len(want) {
		return nil
	}
	for row := range rows.All(txn) {
		if _, ok := want[rows.Key(row.Object)]; ok {
			continue
		}
		if _, _, err := rows.Delete(txn, row); err != nil {
			return err
		}
	}
	return nil
}
