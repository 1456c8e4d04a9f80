package services

import (
	"slices"
	"strings"
	"testing"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/lb"
)

// activeClusters lists the clusters that have a target which is not quarantined.
func activeClusters(t *testing.T, b *Deriver) string {
	waitDerived(t, b)
	var clusters []string
	for row := range b.tables.Targets.All(b.tables.DB.ReadTxn()) {
		if !row.Object.Quarantined {
			clusters = append(clusters, row.Object.Cluster)
		}
	}
	slices.Sort(clusters)
	return strings.Join(slices.Compact(clusters), " ")
}

func TestDrainedClusterIsTheLastResort(t *testing.T) {
	tables := tabletest.New(t)
	b := New(tables, eastNode, nil, table.NewRefusals())
	release := b.HoldDrained()
	tabletest.Run(t, b.Run)
	tabletest.Put(t, tables, tables.Drains, identity.Drain{Cluster: "east", Drained: true})
	tabletest.Put(t, tables, tables.Services,
		tabletest.Shop("east", 1, "100.64.64.9"),
		tabletest.Shop("west", 2, "100.64.128.9"))
	tabletest.Put(t, tables, tables.Backends, tabletest.Backend("east", 1, "10.1.1.2"))
	for _, step := range []struct {
		what   string
		change func()
		want   string
	}{
		{"west's backends may not have been read yet", func() {}, ""},
		{"west has none", release, "east"},
		{"west has one", func() { tabletest.Put(t, tables, tables.Backends, tabletest.Backend("west", 2, "10.2.1.2")) }, "west"},
		{"its node is dead", func() { tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("west", "node1", true)) }, "east"},
		{"it is back", func() { tabletest.Remove(t, tables, tables.Liveness, "west/node1") }, "west"},
		{"both are drained", func() { tabletest.Put(t, tables, tables.Drains, identity.Drain{Cluster: "west", Drained: true}) }, "east west"},
		{"east is undrained", func() { tabletest.Put(t, tables, tables.Drains, identity.Drain{Cluster: "east"}) }, "east"},
	} {
		step.change()
		tabletest.Eventually(t, step.what+": new connections go to "+step.want, func() bool {
			return activeClusters(t, b) == step.want
		})
	}
}

func TestNearestFollowsRTTsButNotJitter(t *testing.T) {
	tables := tabletest.New(t)
	b, _ := startDeriver(t, tables, nil)
	tabletest.Put(t, tables, tables.Services, tabletest.Shop("east", 1, "100.64.64.9", func(s *lb.Service) {
		s.Annotations = map[string]string{lb.AnnotationAffinity: "nearest"}
	}))
	tabletest.Put(t, tables, tables.Peers, table.Peer{Name: "west", ID: 2}, table.Peer{Name: "north", ID: 3})
	for _, step := range []struct {
		west, north float64 // in ms; 0 is unknown
		want        string
	}{
		{0, 0, "east"},
		{10, 30, "east>west>north"},
		{11, 10, "east>west>north"},
		{30, 10, "east>north>west"},
		{30, 0, "east>north>west"},
		{0.3, 0.3, "east>north>west"},
		{0.15, 0.3, "east>north>west"},
	} {
		tabletest.Put(t, tables, tables.Reaches,
			identity.Reach{Cluster: "north", RTT: step.north},
			identity.Reach{Cluster: "west", RTT: step.west})
		waitDerived(t, b)
		frontends := tables.FrontendsOf(tables.DB.ReadTxn(), lb.Name{Namespace: "default", Name: "shop"})
		if got := frontends[0].Object.Split.String(); got != step.want {
			t.Errorf("west %v ms, north %v ms: the order is %s, want %s", step.west, step.north, got, step.want)
		}
	}
}
