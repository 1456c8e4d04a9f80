package problems

import (
	"slices"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/observe/api"
)

func TestDegradedIsWhatWorksLessWell(t *testing.T) {
	node := func(cluster, name string, draining bool) api.NodeLiveness {
		return api.NodeLiveness{
			Cluster: cluster, Node: name, State: identity.NodeAlive, Draining: draining}
	}
	describe := func(s *api.Status) (list []string) {
		for _, p := range degraded(s) {
			if !p.Degraded {
				t.Errorf("%q makes the node unhealthy", p)
			}
			list = append(list, p.ID+" "+p.Message())
		}
		return list
	}
	got := describe(&api.Status{
		Cluster: "east", Node: "node1",
		Stores: []api.Store{{Cluster: "east", Degraded: "2 of 3 members answer"}, {Cluster: "west"}},
		Peers: []api.Peer{
			{Name: "west", State: "connected", Out: api.Path{Loss: 11.7, MTU: 1390, Narrowed: true}, In: api.Path{Loss: 1}},
			{Name: "north", State: "not connected", Out: api.Path{Loss: 100}},
		},
		Gossip: api.Members{Nodes: []api.NodeLiveness{
			node("east", "node1", true), node("east", "node2", true), node("west", "node1", true),
			node("east", "node3", false),
		}},
	})
	want := []string{
		"etcd-member-down etcd of cluster east: 2 of 3", "packet-loss 12% packet loss to cluster west",
		"path-mtu-reduced the MTU to cluster west is reduced to 1390 bytes", "node-drained this node is drained",
		"node-drained node2 is drained",
	}
	if !slices.EqualFunc(got, want, strings.HasPrefix) {
		t.Errorf("got %q", got)
	}
	if got := describe(&api.Status{
		Peers: []api.Peer{{Name: "west", State: "connected", Out: api.Path{Loss: 1.9}}},
	}); len(got) != 0 {
		t.Errorf("one packet that was lost: %q", got)
	}
}
