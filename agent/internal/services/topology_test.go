package services

import (
	"fmt"
	"slices"
	"testing"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/scope"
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

	hinted := tabletest.Backend("east", 1, "10.1.1.1")
	plain := tabletest.Backend("east", 1, "10.1.1.2")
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

func TestZonesAcrossClusters(t *testing.T) {
	tables := tabletest.New(t)
	b, _ := startDeriver(t, tables, nil)
	place := func(cluster, node, region, zone string) func() {
		return func() {
			tabletest.Put(t, tables, tables.Nodes, identity.Node{
				Cluster: cluster, Name: node, Locality: identity.Locality{Region: region, Zone: zone},
			})
		}
	}
	declare := func(distribution string, annotations ...string) func() {
		return func() {
			tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
				s.TrafficDistribution = distribution
				if annotations != nil {
					s.Annotations = map[string]string{annotations[0]: annotations[1]}
				}
			}))
		}
	}
	dead := func(cluster string, is bool) func() {
		return func() { tabletest.Put(t, tables, tables.Liveness, tabletest.Dead(cluster, "node1", is)) }
	}
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("west", 2, "100.64.128.9"))
	for c, cluster := range []string{"east", "west"} {
		for n, zone := range []string{"a", "b"} {
			node := fmt.Sprint("node", n+1)
			place(cluster, node, "eu", zone)()
			tabletest.Put(t, tables, tables.Backends,
				tabletest.At(tabletest.Backend(cluster, uint8(c+1), fmt.Sprintf("10.%d.%d.1", c+1, n+1)), node))
		}
	}
	export := func(namespaces scope.Namespaces, _ error) func() {
		return func() {
			tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2, Scope: scope.Scope{Export: namespaces}})
		}
	}
	const zone = "PreferSameZone"
	for _, step := range []struct {
		what   string
		change func()
		want   string // the frontend's active targets, by cluster and node
	}{
		{"no preference", declare(zone), "[e1 w1]"},
		{"only the peer has the zone", dead("east", true), "[w1]"},
		{"some pods may not reach it", export(scope.Only("web")), "[e2 w1]"},
		{"all may", export(scope.Namespaces{}, nil), "[w1]"},
		{"the cluster comes first", declare(zone, lb.AnnotationFailover, "east"), "[e2 w1 w2]"},
		{"each weighted cluster by itself", declare(zone, lb.AnnotationClusters, "east=1,west=1"), "[e2 w1]"},
		{"no backend on the node", declare("PreferSameNode"), "[w1]"},
		{"nor in the zone", dead("west", true), "[e2 w2]"},
		{"the peer is back", dead("west", false), "[w1]"},
		{"the node is back", dead("east", false), "[e1]"},
		{"the proxy gets all", declare(zone, lb.AnnotationL7, "enabled"), "[e1 e2 w1 w2]"},
		{"the older name", declare("PreferClose"), "[e1 w1]"},
		{"another region", place("west", "node1", "us", "a"), "[e1]"},
		{"a peer without a zone", place("west", "node1", "", ""), "[e1]"},
		{"this node moves", place("east", "node1", "eu", "b"), "[e1 e2 w2]"},
		{"no distribution", declare(""), "[e1 e2 w1 w2]"},
	} {
		step.change()
		waitDerived(t, b)
		txn := tables.DB.ReadTxn()
		port := slices.Collect(tables.Frontends.Objects(txn))[0].ServicePort
		var active []string
		for x := range tables.Targets.Objects(txn) {
			if x.Port == port && !x.Quarantined {
				active = append(active, x.Cluster[:1]+x.Node[4:])
			}
		}
		if got := fmt.Sprint(active); got != step.want {
			t.Errorf("%s: %s has %s, want %s", step.what, port, got, step.want)
		}
	}
	if n := tables.Targets.NumObjects(tables.DB.ReadTxn()); n != 4 || len(b.steering.services) > 0 {
		t.Errorf("%d targets and %v remain", n, b.steering.services)
	}
}
