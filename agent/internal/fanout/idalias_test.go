package fanout

import (
	"testing"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/observe/flow"
)

func TestFlowsHaveTheReadersClusterIDs(t *testing.T) {
	t.Parallel()
	east := newCluster(t, "east", 1, "10.1.0.0/16")
	west := newCluster(t, "west", 1, "10.2.0.0/16")
	e1 := east.addNode("e1")
	w1 := west.addNode("w1")
	w2 := west.addNode("w2")
	connect(east, west)
	alias := func(local, knownAs identity.ClusterID) func(*records.Peer) {
		return func(p *records.Peer) {
			p.Cluster.ID = local
			p.IDAlias = identity.IDAlias{Real: 1, KnownAs: knownAs}
		}
	}
	east.changePeer("west", alias(200, 130))
	west.changePeer("east", alias(130, 200))
	client := east.pod("client", 7)
	server := west.pod("server", 8)
	for _, n := range []*node{w1, w2} {
		n.store.Add(opened(inCluster(client, 130), server, flow.Ingress))
	}
	want := server.Identity.InCluster(200)
	got := e1.query(flow.Query{
		Include: []flow.Filter{{Destination: flow.EndFilter{Identities: []uint32{uint32(want)}}}},
	})
	if got.String() != "west/w1:client>server west/w2:client>server" || len(got.lost) > 0 {
		t.Fatalf("got %s and %v", got, got.lost)
	}
	for _, r := range got.records {
		if r.Source.Identity != client.Identity || r.Destination.Identity != want {
			t.Errorf("west's record is %s", encoded(t, r))
		}
	}
}
