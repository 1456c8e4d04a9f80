package reconcile

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"net/netip"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

// nodeTarget keys nodes by address, as the kernel does.
type nodeTarget struct {
	mu      sync.Mutex
	held    map[netip.Addr]string
	failing func(what string) error
	changed chan struct{}
}

func newNodeTarget() *nodeTarget {
	return &nodeTarget{
		held: map[netip.Addr]string{}, failing: func(string) error { return nil }, changed: make(chan struct{}, 100000),
	}
}

func (n *nodeTarget) do(what string, f func()) error {
	n.mu.Lock()
	defer n.mu.Unlock()
	defer func() { n.changed <- struct{}{} }()
	if err := n.failing(what); err != nil {
		return err
	}
	f()
	return nil
}

func (n *nodeTarget) Update(_ context.Context, node identity.Node) error {
	return n.do("update", func() { n.held[node.Address] = node.Name })
}

func (n *nodeTarget) Delete(_ context.Context, node identity.Node) error {
	return n.do("delete", func() { delete(n.held, node.Address) })
}

func (n *nodeTarget) Prune(context.Context, iter.Seq[identity.Node], func(identity.ClusterID) bool) error {
	return n.do("prune", func() {})
}

func (n *nodeTarget) fail(f func(what string) error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.failing = f
}

func (n *nodeTarget) until(t *testing.T, what string, condition func() bool) {
	t.Helper()
	deadline := time.After(tabletest.Timeout)
	for {
		n.mu.Lock()
		ok := condition()
		n.mu.Unlock()
		if ok {
			return
		}
		select {
		case <-n.changed:
		case <-deadline:
			t.Fatalf("%s: not so after %s", what, tabletest.Timeout)
		}
	}
}

func startNodes(t *testing.T) (*table.Tables, *nodeTarget, *Reconciler[identity.Node]) {
	tables := tabletest.New(t)
	target := newNodeTarget()
	r := New("nodes", tables, tables.Nodes, target, func(identity.ClusterID) bool { return true },
		slog.New(slog.DiscardHandler))
	r.Moved = func(old, now identity.Node) bool { return old.Address != now.Address }
	tabletest.Run(t, r.Run)
	return tables, target, r
}

func testNode(name, ip string) identity.Node {
	return identity.Node{Cluster: "west", ClusterID: 2, Name: name, Address: netip.MustParseAddr(ip)}
}

func TestWhatMovesLeavesItsFormerPlace(t *testing.T) {
	tables, target, _ := startNodes(t)
	tabletest.Put(t, tables, tables.Nodes, testNode("node1", "172.29.2.11"))
	target.until(t, "the node is there", func() bool { return len(target.held) == 1 })
	tabletest.Put(t, tables, tables.Nodes, testNode("node1", "172.29.2.21"))
	target.until(t, "it is at its new address, and no more at the old one", func() bool {
		return len(target.held) == 1 && target.held[netip.MustParseAddr("172.29.2.21")] == "node1"
	})

	// A failed deletion is still retried when the row returns with another address.
	target.fail(func(what string) error { return errors.New("busy") })
	tabletest.Remove(t, tables, tables.Nodes, "west/node1")
	tabletest.Put(t, tables, tables.Nodes, testNode("node1", "172.29.2.31"))
	target.fail(func(string) error { return nil })
	target.until(t, "only the newest place is left", func() bool {
		return len(target.held) == 1 && target.held[netip.MustParseAddr("172.29.2.31")] == "node1"
	})
}

// syncingTarget is a target during whose Prune a cluster finishes syncing.
type syncingTarget struct {
	*nodeTarget
	sync  func()
	stale chan bool
}

func (s syncingTarget) Prune(
	_ context.Context, desired iter.Seq[identity.Node], synced func(identity.ClusterID) bool,
) error {
	rows := 0
	for range desired {
		rows++
	}
	s.sync()
	s.stale <- rows == 0 && synced(2)
	return nil
}

func TestAClusterThatSyncsDuringAPruningLosesNothing(t *testing.T) {
	tables := tabletest.New(t)
	var synced atomic.Bool
	target := syncingTarget{newNodeTarget(), func() {
		tabletest.Put(t, tables, tables.Nodes, testNode("node1", "172.29.2.11"))
		synced.Store(true)
	}, make(chan bool, 1)}
	r := New("nodes", tables, tables.Nodes, target, func(identity.ClusterID) bool { return synced.Load() },
		slog.New(slog.DiscardHandler))
	r.Prune()
	tabletest.Run(t, r.Run)
	if <-target.stale {
		t.Error("what a node has in the kernel is taken for stale, as its row came after the table had been read")
	}
}

func TestFailedDeletionsAreSaid(t *testing.T) {
	tables, target, r := startNodes(t)
	tabletest.Put(t, tables, tables.Nodes, testNode("node1", "172.29.2.11"))
	target.until(t, "the node is there", func() bool { return len(target.held) == 1 })
	target.fail(func(what string) error {
		if what == "update" {
			return nil
		}
		return errors.New("busy")
	})
	tabletest.Remove(t, tables, tables.Nodes, "west/node1")
	r.Prune()
	said := func(want int) func() bool {
		return func() bool { return len(r.Problems()) == want }
	}
	target.until(t, "both are said", said(2))
	if all := strings.Join(r.Problems().Messages(), "\n"); !strings.Contains(all, "west/node1") ||
		!strings.Contains(all, "busy") {
		t.Errorf("the problems are %q", all)
	}
	target.fail(func(string) error { return nil })
	deadline := time.Now().Add(tabletest.Timeout)
	for ; len(r.Problems()) > 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("what was repaired is still said: %q", r.Problems())
		}
	}
}

func TestTenThousandFailingRowsAreRetriedTogether(t *testing.T) {
	const rows = 10000
	tables, target, _ := startNodes(t)
	target.fail(func(string) error { return errors.New("full") })
	nodes := make([]identity.Node, rows)
	for i := range nodes {
		nodes[i] = testNode(fmt.Sprintf("node%d", i), fmt.Sprintf("10.9.%d.%d", i/250, i%250+1))
	}
	start := time.Now()
	tabletest.Put(t, tables, tables.Nodes, nodes...)
	tabletest.Until(t, tables, tables.Nodes, "all have failed", func(txn statedb.ReadTxn) bool {
		return count(txn, tables, table.Failed) == rows
	})
	target.fail(func(string) error { return nil })
	tabletest.Until(t, tables, tables.Nodes, "all are in force", func(txn statedb.ReadTxn) bool {
		return count(txn, tables, table.Done) == rows
	})
	t.Logf("%d rows failed and recovered in %s", rows, time.Since(start))
}

func count(txn statedb.ReadTxn, tables *table.Tables, kind table.StatusKind) int {
	n := 0
	for row := range tables.Nodes.All(txn) {
		if row.Status().Kind == kind {
			n++
		}
	}
	return n
}
