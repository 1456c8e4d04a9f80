package agent

import (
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
	// onAccused, if non-nil, receives gossip's accusations after each report.
	onAccused func(pathcheck.Accusations)

	mu      sync.Mutex
	problem string // last error from writing the tables
}

func (l *livenessWriter) setGossip(nodes []identity.Liveness, clusters []identity.Reach) {
	l.update(func() {
		l.nodes, l.clusters, l.accused = nodes, clusters, pathcheck.Accused(l.self, nodes, clusters)
		if l.onAccused != nil {
			l.onAccused(l.accused)
		}
	})
}

func (l *livenessWriter) setVerdicts(verdicts map[identity.NodeName]pathcheck.Verdict) {
	l.update(func() { l.verdicts = verdicts })
}

// notify sets the receiver of gossip's accusations. Call it before gossip runs.
func (l *livenessWriter) notify(f func(pathcheck.Accusations)) {
	l.updating.Lock()
	defer l.updating.Unlock()
	l.onAccused = f
}

func (l *livenessWriter) setRevoked(nodes []identity.Liveness) {
	l.update(func() { l.revoked = nodes })
}

// update changes the reports, and writes the tables.
func (l *livenessWriter) update(change func()) {
	l.updating.Lock()
	defer l.updating.Unlock()
	change()
	err := l.write(withRevoked(pathcheck.Merge(l.nodes, l.accused, l.verdicts), l.revoked), l.clusters)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.problem = ""
	if err != nil {
		l.problem = "failed to apply node liveness: " + err.Error()
	}
}

func (l *livenessWriter) write(nodes []identity.Liveness, clusters []identity.Reach) error {
	t := l.tables
	txn := t.DB.WriteTxn(t.Liveness, t.Reaches)
	defer txn.Abort()
	if err := replace(txn, t.Liveness, nodes); err != nil {
		return err
	}
	if err := replace(txn, t.Reaches, clusters); err != nil {
		return err
	}
	txn.Commit()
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
func replace[T any](txn statedb.WriteTxn, rows table.Table[T], objects []T) error {
	want := map[string]struct{}{}
	for _, o := range objects {
		want[rows.Key(o)] = struct{}{}
		if _, err := table.Put(txn, rows, o, func(a, b T) bool { return reflect.DeepEqual(a, b) }); err != nil {
			return err
		}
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
