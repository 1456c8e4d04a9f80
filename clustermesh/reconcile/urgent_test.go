package reconcile

import (
	"context"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"testing"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

// steppedTarget hands each update to the test, and so blocks until it is read.
type steppedTarget chan identity.Node

func (s steppedTarget) Update(ctx context.Context, n identity.Node) error {
	select {
	case s <- n:
	case <-ctx.Done():
	}
	return nil
}

func (steppedTarget) Delete(context.Context, identity.Node) error { return nil }

func (steppedTarget) Prune(context.Context, iter.Seq[identity.Node], func(identity.ClusterID) bool) error {
	return nil
}

// An urgent row overtakes a backlog, whose older version of it is then skipped.
func TestUrgentRowOvertakesBacklog(t *testing.T) {
	tables := tabletest.New(t)
	target := make(steppedTarget)
	var backlog []identity.Node
	for i := range 3 * statusBatchSize {
		backlog = append(backlog, testNode(fmt.Sprint("node", i), "172.29.2.1"))
	}
	before := testNode("local", "172.29.1.1")
	now := testNode("local", "172.29.1.2")
	tabletest.Put(t, tables, tables.Nodes, append(backlog, before)...)
	r := New("nodes", tables, tables.Nodes, target, nil, slog.New(slog.DiscardHandler))
	r.Urgent = func(read statedb.ReadTxn) []*table.Row[identity.Node] {
		row, _, _ := tables.Nodes.Get(read, tables.Nodes.ByKey("west/local"))
		return []*table.Row[identity.Node]{row}
	}
	tabletest.Run(t, r.Run)
	<-target
	tabletest.Put(t, tables, tables.Nodes, now, testNode("last", "172.29.2.2"))
	var applied []identity.Node
	for n := <-target; n.Name != "last"; n = <-target {
		applied = append(applied, n)
	}
	index := func(want identity.Node) int {
		return slices.IndexFunc(applied, func(n identity.Node) bool { return n.Address == want.Address })
	}
	if i := index(now); i < 0 || i > statusBatchSize {
		t.Errorf("the urgent row was update %d, want at most %d", i, statusBatchSize)
	}
	if index(before) >= 0 {
		t.Error("an older version overwrote the urgent row")
	}
}
