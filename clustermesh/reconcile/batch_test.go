package reconcile

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"log/slog"
	"slices"
	"testing"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

// batchTarget logs batches and deletions, and rejects the node "bad3".
type batchTarget struct {
	steppedTarget
	calls []string
}

func (b *batchTarget) Update(_ context.Context, n identity.Node) error {
	if n.Name == "bad3" {
		return errors.New("rejected")
	}
	return nil
}

func (b *batchTarget) Delete(context.Context, identity.Node) error {
	b.calls = append(b.calls, "delete")
	return nil
}

func (b *batchTarget) updateAll(ctx context.Context, nodes iter.Seq[identity.Node]) error {
	all := slices.Collect(nodes)
	b.calls = append(b.calls, fmt.Sprint(len(all), " from ", all[0].Name))
	return b.Update(ctx, all[3])
}

func TestBatchesKeepOrderAndStatuses(t *testing.T) {
	tables := tabletest.New(t)
	target := &batchTarget{}
	r := New("nodes", tables, tables.Nodes, target, nil, slog.New(slog.DiscardHandler))
	r.UpdateAll = target.updateAll
	txn := tables.DB.WriteTxn(tables.Nodes)
	changes, err := tables.Nodes.Changes(txn)
	txn.Commit()
	if err != nil {
		t.Fatal(err)
	}
	defer changes.Close()
	add := func(prefix string) {
		for i := range 20 {
			tabletest.Put(t, tables, tables.Nodes, testNode(fmt.Sprint(prefix, i), "172.29.2.1"))
		}
	}
	add("good")
	txn = tables.DB.WriteTxn(tables.Nodes)
	err = table.Remove(txn, tables.Nodes, "west/good5")
	txn.Commit()
	if err != nil {
		t.Fatal(err)
	}
	add("bad")

	r.applyChanges(t.Context(), changes)
	if want := []string{"19 from good0", "delete", "20 from bad0"}; !slices.Equal(target.calls, want) {
		t.Errorf("got %q, want %q", target.calls, want)
	}
	for row := range tables.Nodes.All(tables.DB.ReadTxn()) {
		if kind := row.Status().Kind; kind == table.Pending || (kind == table.Failed) != (row.Object.Name == "bad3") {
			t.Errorf("%s has the status %s", row.Object.Name, kind)
		}
	}
}
