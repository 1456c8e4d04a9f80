package policies

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/observe/api"
	"causeway/policy"
)

func TestExplainFQDNNeedsDNSRule(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.threePods()
		dns := func(rules string) string {
			return `{toEndpoints: [{}], toPorts: [{ports: [{port: "53"}]` + rules + `}]}`
		}
		other := dns(", rules: {dns: [{matchName: other.example}]}")
		for _, c := range []struct {
			rules, warning string
			allowed        bool
		}{
			{dns(""), "without a DNS rule", false},
			{dns(`, rules: {dns: [{matchPattern: "*"}]}`), "", true},
			{other, "", false},
			{other + ", " + dns(""), "", true},
		} {
			n.apply(cnp("client", "egress: [{toFQDNs: [{matchName: www.example}]}, "+c.rules+"]"))
			n.explains("client", "www.example", c.allowed)
			n.warns(c.warning)
		}
		n.apply(cnp("client", "egress: [{toFQDNs: [{matchName: www.example}]}]"))
		anyName := "egress: [" + dns(`, rules: {dns: [{matchPattern: "*"}]}`) + "]"
		n.apply(cnp("friend", anyName))
		n.warns("without a DNS rule")
		n.apply(strings.Replace(cnp("client", anyName), "name: client", "name: dns", 1))
		n.warns("")
		n.explains("client", "www.example", true)
	})
}

func TestExplainSendsTheHostThatAClientWould(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.threePods()
		n.apply(cnp("client", `egress: [{toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]},
			{toFQDNs: [{matchName: api.example}], toPorts: [{ports: [{port: "80"}, {port: "8080"}],
				rules: {http: [{host: api.example, path: /a}]}}]}]`))

		for _, c := range []struct {
			to      string
			port    uint16
			allowed bool
			nearly  string
		}{
			{"api.example", 80, true, ""},
			{"api.example", 8080, false, "clients send api.example:8080"},
			{"alias.example", 80, false, "CNAME"},
		} {
			answers, err := n.Explain(n.Context(), api.PolicyQuestion{
				From: "client", To: c.to, Port: c.port, Protocol: "TCP", Request: "GET /a",
			})
			if err != nil || answers[0].Allowed != c.allowed || !strings.Contains(strings.Join(answers[0].Egress.Nearly, ""), c.nearly) {
				t.Errorf("%+v: got %+v, %v", c, answers, err)
			}
		}
	})
}

func TestExplainClusterDNSNames(t *testing.T) {
	onNode(t, func(n *testNode) {
		_, friend, _ := n.threePods()
		for _, s := range []lb.Service{
			{Name: shop, ClusterIPs: []netip.Addr{netip.MustParseAddr("10.96.0.5")}},
			{Name: lb.DerivedName(shop)},
			{Name: lb.Name{Namespace: "default", Name: "db"}, Headless: true},
		} {
			s.Cluster = "east"
			s.Ports = []lb.ServicePort{{Protocol: l4.TCP, Port: 80}}
			put(n, n.tables.Services, s)
			put(n, n.tables.Backends, lb.Backend{
				Cluster: "east", Service: s.Name, Address: friend.Address, Hostname: "db-0",
				Ports: []lb.BackendPort{{Protocol: l4.TCP, Port: 8080}},
			})
		}
		const byName = `egress: [{toFQDNs: [{matchPattern: "*"}]}, {toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]}]`
		for rules, allowed := range map[string]bool{toFriend: true, byName: false} {
			n.apply(cnp("client", rules))
			for _, name := range []string{
				"shop.default.svc.cluster.local", "Shop.default.svc.corp.", "shop.default.svc", "shop.default",
				"service/shop", "10.96.0.5",
				"shop.default.svc.clusterset.local", "db.default.svc.cluster.local",
				"db-0.db.default.svc.cluster.local", "10-1-1-3.default.pod.cluster.local",
			} {
				n.explains("client", name, allowed)
			}
			n.explains("client", "shop.example", !allowed)
		}
	})
}

func TestSecondaryNodeAddresses(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.threePods()
		external := netip.MustParseAddr("198.18.1.12")
		n.apply(cnp("client", "egress: [{toEntities: [world]}]"))
		n.apply(cnp("friend", "egress: [{toEntities: [host, remote-node]}]"))
		put(n, n.tables.Nodes, identity.Node{
			Cluster: "east", Name: "node2", Address: netip.MustParseAddr("172.29.1.12"),
		})
		n.declare(policy.Document{
			Cluster: "east", Kind: policy.KindNode, Name: "node2",
			Addresses: []netip.Prefix{hostPrefix(external)},
		})
		if got := n.kernel.nodes[external]; got != identity.RemoteNode {
			n.Errorf("the kernel has identity %d for an ExternalIP", got)
		}
		addresses := []string{external.String(), n.kernel.host[0].String()}
		for _, a := range addresses {
			n.explains("client", a, false)
			n.explains("friend", a, true)
		}
		n.apply("{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy, metadata: {name: firewall}, spec: {nodeSelector: {}, ingress: [{fromEntities: [cluster]}]}}")
		for _, a := range addresses {
			n.explains("198.51.100.10", a, false)
		}
	})
}

func TestDropsNameThePolicyOfTheirTime(t *testing.T) {
	onNode(t, func(n *testNode) {
		client, friend, foe := n.threePods()
		named := func(name string) string {
			return strings.Replace(cnp("client", toFriend), "name: client", "name: "+name, 1)
		}
		blames := func(at time.Time, want, not string) {
			n.Helper()
			flow, _ := n.applied.Load().explainDenial(n.cfg.view().resolveFlow(policy.Seen{
				Denial: policy.Dropped, Last: at,
				Pod: client.Address, PodIdentity: client.Identity, Peer: foe.Address, PeerIdentity: foe.Identity,
				Protocol: policy.TCP, Port: 80}))
			if !strings.Contains(flow.Why, want) || strings.Contains(flow.Why, not) {
				n.Errorf("reason %q, want %q and not %q", flow.Why, want, not)
			}
		}
		n.apply(named("first"))
		early := time.Now()
		n.advance(time.Second)
		n.apply(named("second"))
		_, err := n.declared.delete(n.Context(), "first")
		n.must(err)
		n.advance(time.Second)
		blames(early, "default/first", "second")
		blames(time.Now(), "default/second", "first")
		n.restart(client, friend, foe)
		blames(early, "no longer known", "first")
	})
}

func TestEncryptionWarningIgnoresOwnNode(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.apply(cnp("client", "ingress: [{fromEndpoints: [{}], authentication: {mode: required}}]"))
		put(n, n.tables.Tunnels, identity.Tunnel{
			Cluster: "east", Node: "node1", Mode: identity.TunnelPlain, Self: true,
		})
		n.warns("")
		put(n, n.tables.Tunnels, identity.Tunnel{Cluster: "east", Node: "node2", Mode: identity.TunnelPlain})
		n.warns("east/node2")
	})
}
