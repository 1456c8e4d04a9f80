package server

import (
	"net/netip"
	"testing"

	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
)

// startDeriving runs the service deriver of east/node1 until the test ends.
func startDeriving(t *testing.T, tables *table.Tables) {
	node := identity.Node{Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11")}
	tabletest.Run(t, services.New(tables, node, nil, table.NewRefusals()).Run)
}

func TestNodeListMarksLostNodes(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Reaches,
		identity.Reach{Cluster: "west", State: identity.Unreachable},
		identity.Reach{Cluster: "north", State: identity.Reachable})

	for _, c := range []struct {
		cluster string
		state   identity.LivenessState
		probe   identity.ProbeState
		want    string
	}{
		{"east", identity.NodeAlive, "", ""},
		{"east", identity.NodeAgentDown, "", ""},
		{"east", identity.NodeDead, identity.ProbeUnreachable, "down"},
		{"north", identity.NodeAlive, identity.ProbeUnreachable, "unreachable"},
		{"west", identity.NodeAlive, "", "unreachable"}, // A dead cluster reports no deaths.
		{"west", identity.NodeAlive, identity.ProbeReachable, ""},
	} {
		node := identity.Liveness{Cluster: c.cluster, Node: "node1", State: c.state, Probe: c.probe}
		tabletest.Put(t, tables, tables.Liveness, node)
		if got := howLost(tables.DB.ReadTxn(), tables, node.NodeName()); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}
	}
}
