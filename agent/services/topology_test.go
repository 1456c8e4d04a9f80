package services

import (
	"testing"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/lb"
)

// A step may read tables that are newer than the changes it was notified of.
// The test runs the steps itself, to add a backend in that gap.
func TestHintsFollowABackendThatComesDuringAStep(t *testing.T) {
	tables := tabletest.New(t)
	b := New(tables, eastNode, nil, table.NewRefusals())
	b.SetZone("a")
	step := func(told ...lb.Backend) {
		t.Helper()
		b.dirtyBackends = told
		if _, err := b.step(tables.DB.ReadTxn()); err != nil {
			t.Fatal(err)
		}
	}
	east := tabletest.Shop("east", 1, "100.64.64.9")
	tabletest.Put(t, tables, tables.Services, east, tabletest.Shop("west", 2, "100.64.128.9"))
	b.dirty[east.Name] = struct{}{}
	step()

	hinted, plain := tabletest.Backend("east", 1, "10.1.1.1"), tabletest.Backend("east", 1, "10.1.1.2")
	hinted.Hints = &lb.Hints{Zones: []string{"a"}}
	tabletest.Put(t, tables, tables.Backends, hinted, plain)
	step(hinted)
	step(plain)

	// Hints apply only if every ready backend has them.
	txn := tables.DB.ReadTxn()
	if n := tables.Frontends.NumObjects(txn); n != 2 {
		t.Fatalf("%d frontends, want 2", n)
	}
	for row := range tables.Frontends.All(txn) {
		if port := row.Object.ServicePort; port.Near != lb.Anywhere {
			t.Errorf("frontend %s leads to %s, want all backends", row.Object.FrontendKey, port)
		}
	}
}
