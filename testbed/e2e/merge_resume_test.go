package e2e

import (
	"slices"
	"strings"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/testbed"
)

// A cluster of the joiner's mesh is down, so the issuer's mesh switches its gossip keys.
// The merge finishes by itself once that cluster returns.
func TestMergeWithAClusterDown(t *testing.T) {
	testenv.Release(t, testenv.Mesh)
	t.Parallel()
	names := []string{"east", "west", "north", "south"}
	m := newUnconnectedWith(t, testbed.Options{Clusters: names, Nodes: 1})
	m.connect("east", "west")
	m.connect("north", "south")
	m.waitBackends(2)
	keys := m.gossipKeys("south")
	south := testbed.Victim{Kind: "agent", Cluster: "south", Node: "node1"}
	m.kill(south)

	const unfinished = "merge-unfinished"
	r := m.during("east", 20, func() {
		said, code := m.join("west", "north")
		if code != 1 {
			t.Errorf("connect ended with %d:\n%s", code, said)
		}
		m.wantPrinted(said, "east, west will switch to the gossip keys", "the merge is unfinished",
			"cluster south does not respond")
		m.wantConnected("east", "north")
		m.wantPrinted(m.statusText("north/node1"), unfinished)

		m.start(south)
		for _, peer := range []string{"east", "west"} {
			m.wantConnected(peer, "south")
		}
		m.eventually("north has finished the merge", func() string {
			if status := m.statusText("north/node1"); strings.Contains(status, unfinished) {
				return status
			}
			return ""
		})
	})
	if r.Failed > 0 || r.Requests == 0 {
		t.Errorf("%d of %d requests failed: %v", r.Failed, r.Requests, r.Errors)
	}
	m.waitBackends(4)
	for _, name := range names {
		if got := m.gossipKeys(name); !slices.Equal(got, keys) {
			t.Errorf("%s has the gossip keys %v, want %v", name, got, keys)
		}
	}
}
