package agent

import (
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/cilium/statedb"

	"causeway/agent/internal/pathcheck"
	"causeway/clustermesh/table"
	"causeway/identity"
)

// livenessWriter merges the reports of gossip, this node's own verdicts and the
// revoked nodes into the liveness and reachability tables.
type livenessWriter struct {
	tables *table.Tables
	self   identity.NodeName

	// updating guards the last reports, and serializes writes.
	updating       sync.Mutex
	nodes, revoked []identity.Liveness
	clusters       []identity.Reach
	accused        pathcheck.Accusations
	verdicts       map[identity.NodeName]pathcheck.Verdict
	// stale is true if the liveness table may differ from the reports.
	stale bool
	// onAccused, if non-nil, receives gossip's accusations after each report.
	onAccused func(pathcheck.Accusations)

	mu      sync.Mutex
	problem string // last error from writing the tables
}

func (l *livenessWriter) setGossip(nodes []identity.Liveness, clusters []identity.Reach) {
	accused := pathcheck.Accused(l.self, nodes, clusters)
	l.update(func() {
		// Most reports only change a cluster's RTT.
		l.stale = l.stale || !slices.Equal(nodes, l.nodes) || !maps.Equal(accused, l.accused)
		l.nodes, l.clusters, l.accused = nodes, clusters, accused
		if l.onAccused != nil {
			l.onAccused(l.accused)
		}
	})
}

func (l *livenessWriter) setVerdicts(verdicts map[identity.NodeName]pathcheck.Verdict) {
	l.update(func() { l.verdicts, l.stale = verdicts, true })
}

// notify sets the receiver of gossip's accusations. Call it before gossip runs.
func (l *livenessWriter) notify(f func(pathcheck.Accusations)) {
	l.updating.Lock()
	defer l.updating.Unlock()
	l.onAccused = f
}

func (l *livenessWriter) setRevoked(nodes []identity.Liveness) {
	l.update(func() { l.revoked, l.stale = nodes, true })
}

// update changes the reports, and writes the tables.
func (l *livenessWriter) update(change func()) {
	l.updating.Lock()
	defer l.updating.Unlock()
	change()
	err := l.write()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.problem = ""
	if err != nil {
		l.problem = "failed to apply node liveness: " + err.Error()
	}
}

func (l *livenessWriter) write() error {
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

// row returns a node's merged row, or the zero value. It takes no lock.
func (l *livenessWriter) row(node identity.NodeName) identity.Liveness {
	t := l.tables
	if row, _, ok := t.Liveness.Get(t.DB.ReadTxn(), t.Liveness.ByKey(node.String())); ok {
		return row.Object
	}
	return identity.Liveness{}
}

func (l *livenessWriter) problems() []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.problem == "" {
		return nil
	}
	return []string{l.problem}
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

// liveNodes lists the nodes of a cluster whose agents are not known to be down.
func liveNodes(t *table.Tables, cluster string) (nodes []identity.Node) {
	txn := t.DB.ReadTxn()
	for row := range t.Nodes.All(txn) {
		n := row.Object
		if n.Cluster != cluster {
			continue
		}
		if liveness, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(n.NodeName().String())); ok &&
			liveness.Object.State != identity.NodeAlive {
			continue
		}
		nodes = append(nodes, n)
	}
	return nodes
}
