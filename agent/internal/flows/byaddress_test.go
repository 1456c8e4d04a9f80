package flows

import (
	"net/netip"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/observe/flow"
)

func numbered(cluster identity.ClusterID) identity.Node {
	return identity.Node{ClusterID: cluster, Number: 1, Families: []identity.Family{identity.IPv4}}
}

func TestEndsAreNamedWithoutPodCIDRs(t *testing.T) {
	self := numbered(1)
	n := newNodeOf(t, self, numbered(2))
	neighbor := pod("10.1.7.7", otherID, "orders-7d9f6c5b8d-x2k4q", "Deployment/orders")
	neighbor.Node = "n3"
	put(n, n.cfg.Tables.Addresses, neighbor)
	const orders = "east/n3 default/orders-7d9f6c5b8d-x2k4q Deployment/orders 65801"
	for _, c := range []struct {
		at   string
		id   identity.Number
		want string
	}{
		{clientAt, clientID, "east/n1 default/client-1 /client 65800"},
		{"[fd00:1::5]:1", 0, "east/n1 default/client-1 /client 65800"},
		{"10.1.7.7:1", otherID, orders},
		// The datapath had not learned the IP yet.
		{"10.1.7.7:1", identity.World, orders},
		{shopAt, shopID, "west/n2 default/shop-abc Deployment/front 131400 real 10.1.1.9"},
		{shopAt, 0, "west/n2 default/shop-abc Deployment/front 131400 real 10.1.1.9"},
		// A new pod's address is not published yet.
		{"240.2.1.10:1", shopID, "west/ default/ /shop 131400 real 10.1.1.10"},
		{"240.2.1.10:1", 0, "west/ / /unknown unknown real 10.1.1.10"},
		// The L7 proxy connects on behalf of its node's pod.
		{self.PodSide().String() + ":1", clientID, "east/n1 default/client-1 /client 65800"},
		{"172.29.1.11:1", 0, "east/n1 / /host host"},
		// Other machines share the pods' subnet, and so does a peer's pod at its real IP.
		{"10.1.1.99:1", 0, "/ / /world world"},
		{"10.1.1.9:1", identity.World, "/ / /world world"},
	} {
		n.expect(n.source(c.at, c.id, time.Time{}), c.want)
	}
}

func TestOnlyThePeerLacksPodCIDRs(t *testing.T) {
	n := newNodeOf(t, identity.Node{PodCIDRs: prefixes("10.1.1.0/24")}, numbered(2))
	r := n.record(func(*datapath.FlowEvent) {})
	n.expect(describe(r.Destination), "west/n2 default/shop-abc Deployment/front 131400 real 10.1.1.9")

	r.Node = "east/n1"
	nodes := []flow.NodeState{{Node: "west/n2", Complete: r.Time.Add(-time.Minute)}}
	n.expect(flow.Join([]*flow.Record{r}, nodes, r.Time.Add(time.Minute))[0].State, "never-arrived")
}

func TestIPMovesWithoutPodCIDRs(t *testing.T) {
	n := newNodeOf(t, numbered(1), numbered(2))
	addresses := n.cfg.Tables.Addresses
	early := time.Now().Add(-time.Minute)
	const first = "east/n1 default/client-1 /client 65800"
	n.expect(n.source(clientAt, clientID, early), first)

	moved := pod("10.1.1.5", clientID, "client-2", "")
	moved.Node = "n3"
	put(n, addresses, moved)
	n.expect(n.source(clientAt, clientID, time.Now().Add(time.Minute)), "east/n3 default/client-2 /client 65800")
	n.expect(n.source(clientAt, clientID, early), first)

	// A pod gets the IP of a node that has left.
	put(n, addresses, identity.Address{
		Cluster: "east", Node: "n4", Prefix: netip.MustParsePrefix("10.1.1.6/32"), Identity: identity.RemoteNode,
	})
	n.expect(n.source("10.1.1.6:1", 0, time.Time{}), "east/n4 / /remote-node remote-node")
	put(n, addresses, pod("10.1.1.6", otherID, "other-1", ""))
	n.expect(n.source("10.1.1.6:1", 0, time.Time{}), "east/n1 default/other-1 /other 65801")
}
