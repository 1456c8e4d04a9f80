package policies

import (
	"context"
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/l4"
	"causeway/internal/version"
	"causeway/lb"
	"causeway/policy"
)

const denyGuest = "ingress: [{fromEntities: [all]}], ingressDeny: [{fromEndpoints: [{matchLabels: {app: guest}}]}]"

func TestNodesAreAskedWhileARuleDeniesPods(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.threePods()
		ip := netip.MustParseAddr
		own := ip("172.29.1.12")
		peer := ip("172.29.2.11")
		secondary := ip("198.18.1.12")
		behindNAT := ip("198.18.1.1")
		for _, node := range []identity.Node{
			{Cluster: "east", Name: "node2", Address: own, SecondaryIPs: []netip.Addr{secondary, behindNAT}},
			{Cluster: "east", Name: "node3", Address: own.Next(), SecondaryIPs: []netip.Addr{behindNAT}},
			{Cluster: "west", Name: "node1", Address: peer, SecondaryIPs: []netip.Addr{ip("198.51.100.1")}},
		} {
			node.Release = version.Number
			put(n, n.tables.Nodes, node)
		}
		put(n, n.tables.Nodes, identity.Node{Cluster: "west", Name: "old", Address: peer.Next(), Release: version.Previous})

		n.apply(cnp("friend", denyGuest))
		want := map[netip.Addr]datapath.AskedNode{
			own: {Address: own}, secondary: {Address: own}, own.Next(): {Address: own.Next()}, peer: {Address: peer},
		}
		if !maps.Equal(n.kernel.asked, want) || !n.kernel.origins.ByQuestion {
			n.Errorf("the kernel asks %v for %+v, want %v", n.kernel.asked, n.kernel.origins, want)
		}

		n.apply(cnp("friend", "ingress: [{fromEndpoints: [{}]}], ingressDeny: [{fromCIDR: [192.0.2.0/24]}]"))
		if len(n.kernel.asked) > 0 || n.kernel.origins.ByQuestion {
			n.Errorf("without such a rule, the kernel asks %v for %+v", n.kernel.asked, n.kernel.origins)
		}
	})
}

func TestNodesAreAskedForPeersRules(t *testing.T) {
	onNode(t, func(n *testNode) {
		var published identity.PodDenials
		n.config.PublishDenials = func(denials identity.PodDenials) { published = denials }
		n.restart()
		n.threePods()

		ip := netip.MustParseAddr
		own := ip("172.29.1.12")
		west := ip("172.29.2.11")
		north := ip("172.29.3.11")
		put(n, n.tables.Nodes, identity.Node{Cluster: "east", Name: "node2", Address: own, Release: version.Number})
		put(n, n.tables.Nodes, identity.Node{Cluster: "north", Name: "node1", Address: north, Release: version.Number})

		const denyEgress = "egress: [{toEntities: [all]}], egressDeny: [{toEndpoints: [{matchLabels: {app: guest}}]}]"
		const allowAll = "ingress: [{fromEntities: [all]}]"
		for _, c := range []struct {
			ofWest, ofOurs identity.PodDenials
			rules          string
			want           []netip.Addr
		}{
			{ofWest: identity.PodDenials{Ingress: true}, rules: allowAll, want: []netip.Addr{own, west, north}},
			{ofWest: identity.PodDenials{Egress: true}, rules: allowAll, want: []netip.Addr{west}},
			{ofOurs: identity.PodDenials{Egress: true}, rules: denyEgress, want: []netip.Addr{own}},
			{ofOurs: identity.PodDenials{Ingress: true}, rules: denyGuest, want: []netip.Addr{own, west, north}},
			{rules: "egress: [{toEntities: [all]}], egressDeny: [{toCIDR: [169.254.169.254/32]}]"},
		} {
			put(n, n.tables.Nodes, identity.Node{
				Cluster: "west", Name: "node1", Address: west, Release: version.Number, DeniesPods: c.ofWest,
			})
			n.apply(cnp("friend", c.rules))

			asked := slices.SortedFunc(maps.Keys(n.kernel.asked), netip.Addr.Compare)
			if !slices.Equal(asked, c.want) || n.kernel.origins.ByQuestion != (len(c.want) > 0) {
				n.Errorf("%+v: the kernel asks %v for %+v", c, asked, n.kernel.origins)
			}
			if n.kernel.asked[west].DeniesEgress != c.ofWest.Egress || n.kernel.asked[own].DeniesEgress != c.ofOurs.Egress {
				n.Errorf("%+v: the kernel knows the egress rules as %v", c, n.kernel.asked)
			}
			if published != c.ofOurs || n.kernel.origins.Denials != c.ofOurs {
				n.Errorf("%+v: the node publishes %+v, and the kernel has %+v", c, published, n.kernel.origins.Denials)
			}
		}
	})
}

func TestExplainAsksForEgressRulesAtALoadBalancerIP(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.withPorts()
		n.apply(cnp("friend", "ingress: [{fromEntities: [all]}]"))

		// West denies its pod the backend, and nothing else.
		n.Policies.cfg.Ask = func(_ context.Context, _ string, question []byte) ([]byte, error) {
			var r peerRequest
			if err := json.Unmarshal(question, &r); err != nil || r.Side.From != "west/default/guest" || r.Side.Entry != "east" {
				return []byte(`{"side": {"allowed": true}}`), err
			}
			return []byte(`{"side": {"rule": "egressDeny[0]"}}`), nil
		}

		for denies, want := range map[bool]string{false: "+friend", true: "-friend"} {
			put(n, n.tables.Nodes, identity.Node{
				Cluster: "west", Name: "node1", Address: netip.MustParseAddr("172.29.2.11"), Release: version.Number,
				DeniesPods: identity.PodDenials{Egress: denies},
			})
			n.wantWays("west/default/guest 192.0.2.1 80", want)
		}
	})
}

func TestExplainAppliesDenyRulesBehindTheProxyAtALoadBalancerIP(t *testing.T) {
	onNode(t, func(n *testNode) {
		friend := n.withPorts()
		for _, outside := range []bool{false, true} {
			put(n, n.tables.Frontends, lb.Frontend{
				Address: netip.MustParseAddr("192.0.2.1"), Port: 81, Protocol: l4.TCP, Outside: outside,
				ServicePort: n.service(friend), L7Target: netip.MustParseAddrPort("10.96.0.5:80"),
			})
		}
		put(n, n.tables.Nodes, identity.Node{
			Cluster: "west", Name: "node1", Address: netip.MustParseAddr("172.29.2.11"), Release: version.Number,
		})

		for denied, want := range map[string]string{"guest": "-friend", "foe": "+friend"} {
			n.apply(cnp("friend", "ingress: [{fromEntities: [all]}], ingressDeny: [{fromEndpoints: [{matchLabels: {app: "+denied+"}}]}]"))
			n.wantWays("west/default/guest 192.0.2.1 81", want)
		}
	})
}

func TestExplainAppliesDenyRulesAtALoadBalancerIP(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.withPorts()
		for _, c := range []struct {
			release, rules string
			want           bool
		}{
			{version.Number, denyGuest, false},
			{version.Previous, denyGuest, true},
			{version.Number, "ingress: [{fromEntities: [world]}], ingressDeny: [{fromEndpoints: [{matchLabels: {app: foe}}]}]", true},
			{version.Number, "ingress: [{fromEndpoints: [{matchLabels: {" + policy.ClusterLabel + ": west}}]}]", false},
		} {
			put(n, n.tables.Nodes, identity.Node{
				Cluster: "west", Name: "node1", Address: netip.MustParseAddr("172.29.2.11"), Release: c.release,
			})
			n.apply(cnp("friend", c.rules))
			n.wantWays("west/default/guest 192.0.2.1 80", map[bool]string{true: "+friend", false: "-friend"}[c.want])
		}
	})
}

func TestExplainAppliesOnlyDenyRulesToAPodThatIsNotMasqueraded(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.withPorts()
		n.Policies.cfg.Masquerades = func(netip.Addr) bool { return false }

		secondary := netip.MustParseAddr("198.18.1.12")
		n.declare(policy.Document{
			Cluster: "east", Kind: policy.KindNode, Name: "node2", Addresses: []netip.Prefix{hostPrefix(secondary)},
		})
		put(n, n.tables.Nodes, identity.Node{
			Cluster: "east", Name: "node1", Address: netip.MustParseAddr("172.29.1.11"), Local: true, Release: version.Number,
		})

		const client = "[{fromEndpoints: [{matchLabels: {app: client}}]}]"
		for rules, want := range map[string]string{
			"ingress: [{fromEntities: [world]}]":                         "+friend",
			"ingress: [{fromEntities: [world]}], ingressDeny: " + client: "-friend",
			"ingress: " + client:                                         "-friend",
		} {
			n.apply(cnp("friend", rules))
			n.wantWays("client 198.18.1.12 30080", want)
		}
	})
}
