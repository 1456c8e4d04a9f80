package policies

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/policy"
)

// withPorts gives east two nodes, whose port 30080 leads to the pod friend, and 30081 there
// through the proxy. West has a node with the pod guest, and no policies.
func (n *testNode) withPorts() (friend identity.Endpoint) {
	_, friend, _ = n.threePods()
	n.node("node1", "172.29.1.11")
	n.node("node2", "172.29.1.12")

	service := n.service(friend)
	clusterIP := netip.MustParseAddrPort("10.96.0.5:80")
	at := func(a netip.Addr, port uint16, outside bool) lb.FrontendKey {
		return lb.FrontendKey{Address: a, Port: port, Protocol: l4.TCP, Outside: outside}
	}
	for _, f := range []lb.Frontend{
		{FrontendKey: at(n.config.Node.Address, 30080, true)},
		{FrontendKey: at(n.config.Node.Address, 30081, true), L7Target: clusterIP},
		{FrontendKey: at(clusterIP.Addr(), clusterIP.Port(), false), L7: true},
		{FrontendKey: at(netip.MustParseAddr("192.0.2.1"), 80, false)},
		{FrontendKey: at(netip.MustParseAddr("192.0.2.1"), 80, true)},
	} {
		f.ServicePort = service
		put(n, n.tables.Frontends, f)
	}

	n.Policies.cfg.Ask = func(context.Context, string, []byte) ([]byte, error) {
		return []byte(`{"side": {"allowed": true}}`), nil
	}
	node := netip.MustParseAddr("172.29.2.11")
	guest := identity.Compose(2, 300)
	put(n, n.tables.Peers, table.Peer{Name: "west"})
	put(n, n.tables.Nodes, identity.Node{Cluster: "west", Name: "node1", Address: node})
	put(n, n.tables.Identities, identity.Identity{
		Number: guest, Cluster: "west", Labels: identity.Labels{identity.NamespaceLabel: "default", "app": "guest"},
	})
	put(n, n.tables.Addresses, identity.Address{
		Cluster: "west", Prefix: hostPrefix(node), Identity: identity.RemoteNode, Node: "node1",
	})
	put(n, n.tables.Addresses, identity.Address{
		Cluster: "west", Prefix: netip.MustParsePrefix("10.2.1.5/32"), Identity: guest, Node: "node1",
		Endpoint: "default/guest",
	})
	return friend
}

func TestPeersPodsAtNodePorts(t *testing.T) {
	const west = "{fromEndpoints: [{matchLabels: {" + policy.ClusterLabel + ": west}}]}"
	const all, world = "{fromEntities: [all]}", "{fromEntities: [world]}"

	onNode(t, func(n *testNode) {
		n.withPorts()
		for _, c := range []struct {
			allow, deny string
			// The verdicts without and with the proxy.
			direct, proxied bool
		}{
			{all, west, false, false},
			{world, "{fromCIDR: [10.2.1.5/32]}", true, false}, // Cilium's CIDRs match no pod.
			{all, "{fromCIDR: [172.29.2.11/32]}", false, false},
			{west, world, true, true},
			{west, "{fromCIDR: [172.29.2.11/32]}", true, true},
			{"{fromCIDR: [172.29.2.11/32]}", "", true, false},
			{world, "{fromEndpoints: [{matchLabels: {app: foe}}]}", true, true},
			{"{fromEntities: [remote-node]}", "", false, false},
		} {
			n.apply(cnp("friend", fmt.Sprintf("ingress: [%s], ingressDeny: [%s]", c.allow, c.deny)))
			for port, want := range map[uint16]bool{30080: c.direct, 30081: c.proxied} {
				q := sideQuestion{Direction: policy.Ingress}
				q.From = "west/default/guest"
				q.To = "node/east/node2"
				q.Port = port
				q.Protocol = "TCP"
				if got := n.askedByWest(q); got != want {
					n.Errorf("allowing %s and denying %s, at port %d: allowed = %v", c.allow, c.deny, port, got)
				}
			}
		}
	})
}

// askedByWest returns the verdict that west gets for a question.
func (n *testNode) askedByWest(q sideQuestion) (allowed bool) {
	now, err := n.currentSynced(n.Context())
	if err != nil {
		n.Fatal(err)
	}

	a, err := n.newExplainer(n.Context(), now, "west").sideForPeer(n.Context(), q)
	if err != nil {
		n.Fatal(err)
	}
	return a.Side.Allowed
}

func TestExplainBlamesEgressForADenialBehindAPeersPort(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.withPorts()

		// West denies its pod the backend behind east's port.
		n.Policies.cfg.Ask = func(context.Context, string, []byte) ([]byte, error) {
			return []byte(`{"side": {"rule": "egressDeny[0]"}}`), nil
		}
		q := sideQuestion{Direction: policy.Ingress}
		q.From = "west/default/guest"
		q.To = "node/east/node2"
		q.Port = 30080
		q.Protocol = "TCP"
		question, _ := json.Marshal(peerRequest{Side: &q})
		response, err := n.Answer(n.Context(), "west", question)
		if err != nil {
			n.Fatal(err)
		}

		// The clusters change places, and east gets that response.
		n.Policies.cfg.Ask = func(context.Context, string, []byte) ([]byte, error) { return response, nil }
		for _, a := range n.wantWays("client node/west/node1 30080", "-node/west/node1") {
			if a.Egress.Allowed || a.Egress.Rule != "egressDeny[0]" || !a.Ingress.Allowed {
				n.Errorf("egress is %+v, and ingress %+v", a.Egress, a.Ingress)
			}
		}
	})
}

func TestDenyRulesAtOtherNodesPorts(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.withPorts()
		const toNodes = "egress: [{toEntities: [remote-node]}], "

		for _, port := range []string{"30080", "30081"} {
			n.apply(cnp("friend", "ingress: [{fromEntities: [world]}], ingressDeny: [{fromEntities: [remote-node]}]"))
			n.wantWays("node/node2 node/node1 "+port, "-friend")
			n.wantWays("198.51.100.10 node/node1 "+port, "+friend")

			n.apply(cnp("friend", "ingress: [{fromEntities: [all]}]"))
			n.apply(cnp("client", toNodes+"egressDeny: [{toEndpoints: [{matchLabels: {app: foe}}]}]"))
			n.wantWays("client node/node2 "+port, "+friend")
			n.apply(cnp("client", toNodes+"egressDeny: [{toEndpoints: [{matchLabels: {app: friend}}]}]"))
			if a := n.wantWays("client node/node2 "+port, "-friend"); !strings.Contains(fmt.Sprint(a), "at the backend") {
				n.Errorf("the reason does not name the backend: %+v", a)
			}
		}
	})
}

func TestPeersPodsAreExternalAtLoadBalancerIPs(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.withPorts()
		n.apply(cnp("friend", "ingress: [{fromCIDR: [172.29.2.11/32]}]"))
		if a := n.wantWays("west/default/guest 192.0.2.1 80", "+friend"); !strings.Contains(fmt.Sprint(a), "external client") {
			n.Errorf("no step says that it is an external client: %+v", a)
		}
	})
}

func TestExplainFollowsOtherNodesHostPorts(t *testing.T) {
	onNode(t, func(n *testNode) {
		friend := n.withPorts()
		port := lb.PortKey{
			Service: lb.Name{Namespace: "default", Name: hostPortPrefix + "friend"}, Port: "80", Protocol: l4.TCP,
			Family: lb.IPv4, NodeLocal: true,
		}
		put(n, n.tables.Targets, lb.Target{Port: port, Address: friend.Address, Number: 8080})
		at := lb.FrontendKey{Address: netip.MustParseAddr("172.29.1.12"), Port: 80, Protocol: l4.TCP, Outside: true}
		put(n, n.tables.Frontends, lb.Frontend{FrontendKey: at, ServicePort: port})

		// This node's tables stand in for those of node2.
		report, _ := json.Marshal(nodeReport{HostPorts: n.Policies.hostPorts()})
		if err := n.Policies.cfg.Store.Put(n.Context(), reportsPrefix+"node2", report, kvstore.Leased); err != nil {
			n.Fatal(err)
		}

		n.apply(cnp("friend", "ingress: [{fromEntities: [all]}], ingressDeny: [{fromEndpoints: [{matchLabels: {app: guest}}]}]"))
		n.wantWays("west/default/guest node/node2 80", "-friend")
		n.wantWays("198.51.100.10 node/node2 80", "+friend")
		n.wantWays("client node/node2 80", "+friend")
		n.apply(cnp("client", "egress: [{toEntities: [all]}], egressDeny: [{toEndpoints: [{matchLabels: {app: friend}}]}]"))
		n.wantWays("client node/node2 80", "-friend")
	})
}
