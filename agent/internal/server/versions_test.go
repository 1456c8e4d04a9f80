package server

import (
	"fmt"
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/version"
)

func TestNodesBehind(t *testing.T) {
	tally := versionTally{}
	for i := range 5 {
		tally.add(identity.Node{Cluster: "east", Name: fmt.Sprint("node", i), Release: "0.9.0"})
	}
	if got := tally.behind(); len(got) != 0 {
		t.Errorf("with one version, %v are behind", got)
	}
	for _, n := range []identity.Node{
		{Cluster: "west", Name: "newest", Release: "0.10.0"},
		{Cluster: "west", Name: "dev", Release: "0.10.0-dev"},
		{Cluster: "west", Name: "first"},
	} {
		tally.add(n)
	}
	const want = "[{east 0.9.0 0.10.0 5 [node0 node1 node2]} {west unknown 0.10.0 1 [first]} " +
		"{west 0.10.0-dev 0.10.0 1 [dev]}]"
	if got := fmt.Sprint(tally.behind()); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestUnsupportedNodes(t *testing.T) {
	tables := tabletest.New(t)
	add := func(cluster, name, release string, state identity.LivenessState) {
		tabletest.Put(t, tables, tables.Nodes, identity.Node{Cluster: cluster, Name: name, Release: release})
		if state != "" {
			tabletest.Put(t, tables, tables.Liveness, identity.Liveness{Cluster: cluster, Node: name, State: state})
		}
	}
	add("east", "current", version.Current(), identity.NodeAlive)
	add("east", "previous", version.Previous+"-dev", identity.NodeAlive)
	add("east", "dead", "0.5.0", identity.NodeDead)
	if got := unsupportedNodes(tables.DB.ReadTxn(), tables); len(got) != 0 {
		t.Fatalf("without a live old node: %q", got)
	}

	add("east", "stopped", "0.5.0", identity.NodeAgentDown)
	for i := range 5 {
		add("west", fmt.Sprint("node", i), "", "")
	}
	got := unsupportedNodes(tables.DB.ReadTxn(), tables)
	want := []string{
		"cluster east (stopped) runs 0.5.0, ",
		"cluster west (node0, node1, node2 and 2 more) runs a version before " + version.Previous,
	}
	if len(got) != len(want) {
		t.Fatalf("got %q, want %q", got, want)
	}
	for i := range want {
		if !strings.Contains(got[i], want[i]) || !strings.Contains(got[i], "install "+version.Previous+" there first") {
			t.Errorf("got %q, want %q and what to install", got[i], want[i])
		}
	}
}
