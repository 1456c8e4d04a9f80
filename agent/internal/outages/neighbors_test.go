package outages

import (
	"strings"
	"testing"
	"time"

	"causeway/clustermesh/gossip"
	"causeway/identity"
)

func TestSilentNeighborsAreReported(t *testing.T) {
	node := func(name string, state identity.LivenessState, silent time.Duration) gossip.NodeOverview {
		return gossip.NodeOverview{Cluster: "east", Node: name, State: state, Silent: silent}
	}
	self := identity.NodeName{Cluster: "east", Node: "node1"}
	nodes := []gossip.NodeOverview{
		node("well", identity.NodeAlive, 0), node("starting", identity.NodeAlive, time.Second),
		node("dead", identity.NodeDead, time.Minute),
	}
	if got := SilentNeighbors(self, nodes); got != nil {
		t.Errorf("got %q, want nothing", got)
	}
	got := SilentNeighbors(self, append(nodes, node("cut", identity.NodeAlive, time.Minute)))
	if len(got) != 1 || !strings.HasPrefix(got[0].Message(), "east/node1 gets no reply from east/cut, which") {
		t.Errorf("got %q", got)
	}
}
