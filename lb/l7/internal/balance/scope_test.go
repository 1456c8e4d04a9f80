package balance

import (
	"net/netip"
	"testing"

	"causeway/lb/l7/state"
)

func TestHiddenClientsAvoidAPeersBackends(t *testing.T) {
	b := newBench(nil).fill(2, "east", "west")
	client := state.Client{Address: netip.MustParseAddr("10.1.0.9"), Identity: 7, HiddenFrom: "north,west"}
	b.Apply([]state.Update{{Client: &client}})
	if hidden, other := b.backendsOf(7), b.backendsOf(8); hidden != 2 || other != 4 {
		t.Errorf("a hidden client uses %d backends and another %d, want 2 and 4", hidden, other)
	}
	for _, e := range b.port().Endpoints() {
		if resumed := b.port().Resume(e.SessionID(), 7, false) != nil; resumed != e.Target().Local {
			t.Errorf("a session in cluster %s is resumed: %t", e.Target().Cluster, resumed)
		}
	}

	exported := client
	exported.HiddenFrom = ""
	b.Apply([]state.Update{{Client: &exported}})
	if n := b.backendsOf(7); n != 4 {
		t.Errorf("once exported, the client uses %d backends, want 4", n)
	}
}
