package services

import (
	"path/filepath"
	"testing"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/lb"
)

// After a restart, the API server may respond long after a peer's etcd.
func TestBoundaryHoldsBeforeTheLocalServiceIsRead(t *testing.T) {
	file := filepath.Join(t.TempDir(), "boundaries.json")
	start := func(local ...lb.Service) *Deriver {
		tables := tabletest.New(t)
		b := New(tables, eastNode, nil, table.NewRefusals())
		if err := b.Boundaries().Restore(file, true); err != nil {
			t.Fatal(err)
		}
		tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2, Labels: "area=us"})
		tabletest.Put(t, tables, tables.Services, append(local, tabletest.Shop("west", 2, "100.64.128.9"))...)
		tabletest.Put(t, tables, tables.Backends, tabletest.Backend("west", 2, "10.2.1.2"))
		tabletest.Run(t, b.Run)
		return b
	}
	want := func(when string, b *Deriver, targets int) {
		t.Helper()
		waitDerived(t, b)
		if n := b.tables.Targets.NumObjects(b.tables.DB.ReadTxn()); n != targets {
			t.Errorf("%s, there are %d targets, want %d", when, n, targets)
		}
	}
	want("at first", start(tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
		s.Annotations = map[string]string{lb.AnnotationOnlyClusters: "area=eu"}
	})), 0)
	restarted := start()
	want("after a restart", restarted, 0)
	restarted.ReleaseBoundaries()
	want("once the Service is known to be deleted", restarted, 1)
	want("after another restart", start(), 1)
}
