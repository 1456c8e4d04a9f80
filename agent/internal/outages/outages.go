// Package outages reports the pairs of nodes that cannot reach each other.
//
// Package pathcheck decides which nodes are unreachable. This package reads its
// findings from the liveness table, gathers evidence on the cause, and exchanges
// summaries with the cluster's other nodes through gossip. It must not write rows,
// and decides no failover.
package outages

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/observe/api"
)

const (
	// namedNodes limits the names in one entry.
	namedNodes = 5
	// maxExamined limits the clusters of which a node is examined at a time.
	maxExamined = 8
	// scanPause is the shortest time between two scans of the liveness table.
	scanPause = 100 * time.Millisecond
)

// Tables is the part of [table.Tables] that this package uses. The whole type
// would make it slow to compile.
type Tables struct {
	DB           *statedb.DB
	Nodes        table.Table[identity.Node]
	Liveness     table.Table[identity.Liveness]
	HasTargetsAt func(txn statedb.ReadTxn, node identity.NodeName) bool
}

// Config configures a [Monitor].
type Config struct {
	Tables  Tables
	Self    identity.NodeName
	Network Network
	// Share receives this node's report for the rest of its cluster.
	Share func([]gossip.UnreachableNodes)
}

// Monitor follows the unreachable nodes. It is safe for concurrent use.
type Monitor struct {
	cfg Config

	mu sync.Mutex
	// exams has the examination of one unreachable node per cluster.
	exams map[string]*exam
}

// exam is a running examination. Monitor.mu guards its finding.
type exam struct {
	node    identity.NodeName
	cancel  context.CancelFunc
	finding diagnosis
}

// New returns a Monitor. Call Run to start it.
func New(cfg Config) *Monitor { return &Monitor{cfg: cfg, exams: map[string]*exam{}} }

// Run shares and examines the unreachable nodes until ctx is done.
func (m *Monitor) Run(ctx context.Context) error {
	var exams sync.WaitGroup
	defer exams.Wait()
	for {
		txn := m.cfg.Tables.DB.ReadTxn()
		_, changed := m.cfg.Tables.Liveness.AllWatch(txn)
		failed := m.failed(txn)
		m.cfg.Share(report(failed))
		m.syncExams(ctx, txn, failed, &exams)
		select {
		case <-changed:
		case <-ctx.Done():
		}
		if !wait.Sleep(ctx, scanPause) {
			return nil
		}
	}
}

// failures is the state of the paths to one cluster.
type failures struct {
	// rows has the nodes that probes do not reach, by name, except those that
	// gossip reports individually.
	rows []identity.Liveness
	// refuted is set if probes reach a node that gossip accuses.
	refuted bool
}

// failed returns the failures by cluster.
func (m *Monitor) failed(txn statedb.ReadTxn) map[string]failures {
	t := m.cfg.Tables
	all := map[string]failures{}
	for row := range t.Liveness.All(txn) {
		l := row.Object
		if l.Probe == "" || isDown(l) {
			continue
		}
		f := all[l.Cluster]
		f.refuted = f.refuted || l.Probe == identity.ProbeReachable
		// A verdict from before a restart may be about a node that is gone.
		if _, known := m.node(txn, l.NodeName()); known && !l.ProbeFailed.IsZero() {
			f.rows = append(f.rows, l)
		}
		all[l.Cluster] = f
	}
	return all
}

// isDown reports whether a node's own cluster says that it has failed or left. Such a
// node is no broken pair.
func isDown(l identity.Liveness) bool {
	return l.State == identity.NodeSuspect || l.State == identity.NodeDead || l.State == identity.NodeLeft
}

func (m *Monitor) node(txn statedb.ReadTxn, name identity.NodeName) (identity.Node, bool) {
	row, _, ok := m.cfg.Tables.Nodes.Get(txn, m.cfg.Tables.Nodes.ByKey(name.String()))
	if !ok {
		return identity.Node{}, false
	}
	return row.Object, true
}

// liveness returns a node's row, or the zero value.
func (m *Monitor) liveness(txn statedb.ReadTxn, name identity.NodeName) identity.Liveness {
	if row, _, ok := m.cfg.Tables.Liveness.Get(txn, m.cfg.Tables.Liveness.ByKey(name.String())); ok {
		return row.Object
	}
	return identity.Liveness{}
}

// summary summarizes the rows, with or without those that gossip accuses.
func (f failures) summary(withAccused bool) (u api.Unreachable) {
	for _, l := range f.rows {
		if l.Accused && !withAccused {
			continue
		}
		u.Count++
		if u.Count <= namedNodes {
			u.Nodes = append(u.Nodes, l.Node)
		}
		u.Cluster = l.Cluster
		if u.Since.IsZero() || l.ProbeFailed.Before(u.Since) {
			u.Since = l.ProbeFailed
		}
	}
	return u
}

// report returns the entries to share.
func report(failed map[string]failures) (entries []gossip.UnreachableNodes) {
	for _, cluster := range slices.Sorted(maps.Keys(failed)) {
		if u := failed[cluster].summary(false); u.Count > 0 {
			entries = append(entries, gossip.UnreachableNodes{
				Cluster: cluster, Count: u.Count, Nodes: u.Nodes, Since: u.Since.Unix(),
			})
		}
	}
	return entries
}

// syncExams examines one node of each cluster while it does not respond.
func (m *Monitor) syncExams(ctx context.Context, txn statedb.ReadTxn, failed map[string]failures, wg *sync.WaitGroup) {
	silent := func(l identity.Liveness) bool { return l.Probe == identity.ProbeUnreachable }
	m.mu.Lock()
	defer m.mu.Unlock()
	for cluster, e := range m.exams {
		if !slices.ContainsFunc(failed[cluster].rows, func(l identity.Liveness) bool {
			return silent(l) && l.NodeName() == e.node
		}) {
			e.cancel()
			delete(m.exams, cluster)
		}
	}
	for _, cluster := range slices.Sorted(maps.Keys(failed)) {
		i := slices.IndexFunc(failed[cluster].rows, silent)
		if i < 0 || m.exams[cluster] != nil || len(m.exams) == maxExamined {
			continue
		}
		ctx, cancel := context.WithCancel(ctx)
		e := &exam{node: failed[cluster].rows[i].NodeName(), cancel: cancel}
		m.exams[cluster] = e
		wg.Go(func() {
			m.examine(ctx, e.node, func(f diagnosis) {
				m.mu.Lock()
				defer m.mu.Unlock()
				e.finding = f
			})
		})
	}
}

// finding returns the latest finding on a cluster, and the node that it is about.
func (m *Monitor) finding(cluster string) (diagnosis, identity.NodeName) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if e := m.exams[cluster]; e != nil {
		return e.finding, e.node
	}
	return diagnosis{}, identity.NodeName{}
}

// Blocked names the ports that the evidence shows to be blocked between this node
// and a cluster, or returns "".
func (m *Monitor) Blocked(cluster string) string {
	f, _ := m.finding(cluster)
	return f.ports
}

// List returns this node's broken pairs, followed by those in the other nodes'
// reports. It omits the nodes and clusters that gossip reports as failed.
func (m *Monitor) List(reports map[identity.NodeName][]gossip.UnreachableNodes) (list []api.Unreachable) {
	txn := m.cfg.Tables.DB.ReadTxn()
	failed := m.failed(txn)
	for _, cluster := range slices.Sorted(maps.Keys(failed)) {
		// Gossip's report on a whole cluster does not say which nodes still respond.
		if u := failed[cluster].summary(failed[cluster].refuted); u.Count > 0 {
			f, _ := m.finding(cluster)
			u.From = m.cfg.Self.String()
			u.Cause = cmp.Or(f.cause, noEvidence)
			list = append(list, u)
		}
	}
	byName := func(a, b identity.NodeName) int { return cmp.Compare(a.Node, b.Node) }
	for _, from := range slices.SortedFunc(maps.Keys(reports), byName) {
		for _, entry := range reports[from] {
			if u := m.reported(txn, from, entry); u.Count > 0 {
				list = append(list, u)
			}
		}
	}
	totals := map[string]int{}
	for i := range list {
		u := &list[i]
		if _, counted := totals[u.Cluster]; !counted {
			totals[u.Cluster] = m.countNodes(txn, u.Cluster)
		}
		u.Total = max(totals[u.Cluster], u.Count)
	}
	return list
}

// reported converts another node's entry. It omits nodes that have since been
// accused or removed, because the reporter's update takes a moment.
func (m *Monitor) reported(
	txn statedb.ReadTxn, from identity.NodeName, entry gossip.UnreachableNodes,
) api.Unreachable {
	u := api.Unreachable{
		From: from.String(), Cluster: entry.Cluster, Count: entry.Count, Nodes: []string{},
		Since: time.Unix(entry.Since, 0),
	}
	for _, node := range entry.Nodes {
		l := m.liveness(txn, identity.NodeName{Cluster: entry.Cluster, Node: node})
		if l.State == "" || l.Accused || isDown(l) {
			u.Count--
			continue
		}
		u.Nodes = append(u.Nodes, node)
	}
	return u
}

// countNodes returns the number of a cluster's nodes that a local node can probe.
func (m *Monitor) countNodes(txn statedb.ReadTxn, cluster string) (n int) {
	for range m.cfg.Tables.Nodes.Prefix(txn, m.cfg.Tables.Nodes.ByKey(cluster+"/")) {
		n++
	}
	if cluster == m.cfg.Self.Cluster {
		n--
	}
	return n
}
