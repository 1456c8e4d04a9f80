package server

import (
	"fmt"
	"testing"

	"causeway/identity"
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
