package clustermesh

import (
	"testing"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

// Ownership checks must see exactly the transaction's nodes.
func TestNodeCacheFollowsTheTable(t *testing.T) {
	tables := tabletest.New(t)
	sc := &clusterScope{cfg: &FollowerConfig{Cluster: "west", Tables: tables}}
	node := func(instance string) identity.Node {
		return identity.Node{Cluster: "west", Name: "node1", Instance: instance}
	}
	expect := func(txn statedb.ReadTxn, cluster, want string) {
		t.Helper()
		for range 2 {
			if got, _ := sc.knownNodes(txn).ByName(identity.NodeName{Cluster: cluster, Node: "node1"}); got.Instance != want {
				t.Errorf("got instance %q, want %q", got.Instance, want)
			}
		}
	}
	expect(tables.DB.ReadTxn(), "west", "")
	tabletest.Put(t, tables, tables.Nodes, node("first"))
	expect(tables.DB.ReadTxn(), "west", "first")
	expect(tables.DB.ReadTxn(), "north", "")

	txn := tables.DB.WriteTxn(tables.Nodes)
	if _, err := table.Put(txn, tables.Nodes, node("aborted"), table.Equal); err != nil {
		t.Error(err)
	}
	expect(txn, "west", "aborted")
	txn.Abort()
	tabletest.Put(t, tables, tables.Nodes, node("second"))
	expect(tables.DB.ReadTxn(), "west", "second")

	txn = tables.DB.WriteTxn(tables.Nodes)
	defer txn.Abort()
	if err := table.Remove(txn, tables.Nodes, "west/node1"); err != nil {
		t.Error(err)
	}
	expect(txn, "west", "")
}
