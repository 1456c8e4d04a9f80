package services

import (
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/policy"
)

func TestLocalNamespaceUsesNoBackendsOfPeers(t *testing.T) {
	tables := tabletest.New(t)
	b, _ := startDeriver(t, tables, nil)
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9"), tabletest.Shop("west", 2, "100.64.128.9"))
	tabletest.Put(t, tables, tables.Backends, tabletest.Backend("east", 1, "10.1.1.2"), tabletest.Backend("west", 2, "10.2.1.2"))

	for i, step := range []struct {
		cluster string
		local   bool
		targets int
	}{{"west", true, 2}, {"east", true, 1}, {"east", false, 2}} {
		ref := policy.Ref{Cluster: step.cluster, Kind: policy.KindNamespace, Name: "default"}
		tabletest.Put(t, tables, tables.Documents, policy.Document{Ref: ref, Local: step.local})
		waitDerived(t, b)

		if n := tables.Targets.NumObjects(tables.DB.ReadTxn()); n != step.targets {
			t.Errorf("step %d: there are %d targets, want %d", i, n, step.targets)
		}
	}
}
