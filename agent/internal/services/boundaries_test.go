package services

import (
	"fmt"
	"path/filepath"
	"testing"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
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

func TestAnnouncedLabelsCountOnlyForPreferences(t *testing.T) {
	tables := tabletest.New(t)
	b, _ := startDeriver(t, tables, nil)
	self := eastNode
	west := identity.Node{Cluster: "west", ClusterID: 2, Name: "node1"}
	self.Locality.Region = "eu"
	shop := tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
		s.Annotations = map[string]string{
			lb.AnnotationL7: "enabled", lb.AnnotationPrefer: "cluster,region", lb.AnnotationOnlyClusters: "same(region)",
		}
	})
	tabletest.Put(t, tables, tables.Nodes, self, west)
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2})
	tabletest.Put(t, tables, tables.Services, shop, tabletest.Shop("west", 2, "100.64.128.9"))
	tabletest.Put(t, tables, tables.Backends, tabletest.Backend("east", 1, "10.1.1.2"), tabletest.Backend("west", 2, "10.2.1.2"))
	want := func(when, state string) {
		t.Helper()
		waitDerived(t, b)
		read := tables.DB.ReadTxn()
		frontend := tables.FrontendsOf(read, shop.Name)[0].Object
		got := fmt.Sprintf("%v %v, %d targets, without %q", frontend.Split,
			tables.RoutesOf(read, shop.Name)[0].Object.Options.Tiers, tables.Targets.NumObjects(read), frontend.Excluded)
		if got != state {
			t.Errorf("%s: %s, want %s", when, got, state)
		}
	}
	want("without labels", `east [[east]], 1 targets, without "2"`)
	west.Locality.Region = "eu"
	tabletest.Put(t, tables, tables.Nodes, west)
	want("announced", `east>west [[east] [west]], 1 targets, without "2"`)
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2, Labels: "region=eu"})
	want("assigned", `east>west [[east] [west]], 2 targets, without ""`)
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2, Labels: "region=us"})
	want("overridden", `east [[east]], 1 targets, without "2"`)
}
