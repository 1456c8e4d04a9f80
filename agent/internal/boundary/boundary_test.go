package boundary

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/version"
	"causeway/lb"
	"causeway/lb/routing"
)

func service(cluster, name string, only lb.ClusterSelector) lb.Service {
	return tabletest.Shop(cluster, 1, "100.64.64.9", func(s *lb.Service) {
		s.Name.Name, s.Global, s.Annotations = name, name != "local", lb.WithOnlyClusters(nil, only)
	})
}

// snapshot is of east in the EU. Its peer west claims to be there.
func snapshot(t *testing.T, services ...lb.Service) Snapshot {
	tables := tabletest.New(t)
	self := identity.Node{Cluster: "east", Name: "node1", ClusterLabels: "area=eu", Release: version.Previous}
	tabletest.Put(t, tables, tables.Nodes, self, identity.Node{Cluster: "west", Name: "node1", ClusterLabels: "area=eu"})
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2})
	tabletest.Put(t, tables, tables.Services, services...)
	tabletest.Put(t, tables, tables.Backends, tabletest.Backend("east", 1, "10.1.1.2"))
	return Snapshot{tables, tables.DB.ReadTxn(), self.NodeName()}
}

func TestRoutesStayWithinBoundaries(t *testing.T) {
	s := snapshot(t, service("east", "shop", "area=eu"), service("east", "narrower", "cluster=east"),
		service("east", "local", ""), service("east", "anywhere", ""))
	to := func(name string) routing.Backend {
		return routing.Backend{Service: lb.Name{Namespace: "default", Name: name}}
	}
	external := to("local")
	external.External = "example.com:80"
	rule := routing.Rule{
		Backends: []routing.Backend{to("shop"), to("narrower"), to("local"), to("anywhere"), external},
		Filters: []routing.Filter{
			{Mirror: &routing.Mirror{Backend: to("anywhere")}}, {Mirror: &routing.Mirror{Backend: to("local")}},
		},
	}
	valid := func(r *routing.Route) string {
		var names []string
		for b := range r.Backends() {
			names = append(names, b.Service.Name)
		}
		return strings.Join(names, " ")
	}
	for want, parent := range map[string]routing.Parent{
		"shop narrower local local":                {Service: to("shop").ServicePort},
		"shop narrower local anywhere local local": {}, // A gateway's requests are not shop's yet.
	} {
		row := &routing.Route{Parents: []routing.Parent{parent}, Rules: []routing.Rule{rule}}
		before := valid(row)
		if got := valid(s.Confine(row)); got != want || valid(row) != before {
			t.Errorf("the proxy gets %q, want %q; the table has %q", got, want, valid(row))
		}
	}
}

func TestProblems(t *testing.T) {
	headless := service("east", "shop", "area=us")
	headless.Headless = true
	for want, services := range map[string][]lb.Service{
		"":                          {service("east", "shop", "area=eu")},
		"the selector is invalid":   {service("east", "shop", "eu")},
		"no cluster that declares":  {service("east", "shop", "area=ue")},
		"DNS leads to its own pods": {headless},
	} {
		got := strings.Join(snapshot(t, services...).Problems([]lb.Name{services[0].Name}).Messages(), "\n")
		if !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func TestBoundaryNeedsSupportedNodes(t *testing.T) {
	s := snapshot(t)
	bounded := service("east", "shop", "area=eu")
	unbounded := service("east", "shop", "")
	if err := s.CheckEnforced(&bounded); err != nil {
		t.Errorf("with an old node only in a peer: %v", err)
	}

	tabletest.Put(t, s.Tables, s.Tables.Nodes, identity.Node{Cluster: "east", Name: "old", Release: "0.5.0"})
	s.Read = s.Tables.DB.ReadTxn()
	if err := s.CheckEnforced(&bounded); !errors.Is(err, version.ErrUnsupported) {
		t.Errorf("with an old node in this cluster: %v", err)
	}
	if err := s.CheckEnforced(&unbounded); err != nil {
		t.Errorf("without a boundary: %v", err)
	}
}

func TestDamagedFileNamesTheFix(t *testing.T) {
	file := filepath.Join(t.TempDir(), "boundaries.json")
	if err := new(Memory).Restore(file, true); err != nil {
		t.Errorf("without the file: %v", err)
	}
	for _, damaged := range []string{"", `{"shop/web": "area`, "[]"} {
		if err := os.WriteFile(file, []byte(damaged), 0o600); err != nil {
			t.Fatal(err)
		}
		if err := new(Memory).Restore(file, true); err == nil || !strings.Contains(err.Error(), file+" is corrupt") ||
			!strings.Contains(err.Error(), "remove it") {
			t.Errorf("%q: %v", damaged, err)
		}
	}
}
