package policies

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// wantWays takes "FROM TO PORT [METHOD PATH]", and for each answer "+BACKEND" if
// it is allowed or "-BACKEND".
func (n *testNode) wantWays(question, want string) []api.PolicyAnswer {
	n.Helper()
	words := strings.Fields(question)
	q := api.PolicyQuestion{From: words[0], To: words[1], Protocol: "TCP", Request: strings.Join(words[3:], " ")}
	fmt.Sscan(words[2], &q.Port)
	answers, err := n.Explain(n.Context(), q)
	var got []string
	for _, a := range answers {
		got = append(got, map[bool]string{true: "+", false: "-"}[a.Allowed]+strings.TrimPrefix(a.To, "east/default/"))
	}
	if strings.Join(got, " ") != want {
		n.Errorf("%s: got %q, want %q: %+v, %v", question, got, want, answers, err)
	}
	return answers
}

// service adds a Service on port 80 that is named after a pod.
func (n *testNode) service(pod identity.Endpoint) lb.PortKey {
	name := lb.Name{Namespace: "default", Name: pod.Name}
	key := lb.PortKey{Service: name, Port: "80", Protocol: l4.TCP, Family: lb.IPv4}
	put(n, n.tables.Targets, lb.Target{Port: key, Address: pod.Address, Number: 8080})
	return key
}

func (n *testNode) node(name, address string) {
	a := netip.MustParseAddr(address)
	put(n, n.tables.Nodes, identity.Node{Cluster: "east", Name: name, Address: a, Local: name == "node1"})
	put(n, n.tables.Addresses, identity.Address{
		Cluster: "east", Prefix: hostPrefix(a), Identity: identity.RemoteNode, Node: name,
	})
}

// route sends /admin to other, /old there as /admin, and the rest to own.
func (n *testNode) route(parent routing.Parent, own, other lb.PortKey) {
	to := func(key lb.PortKey) []routing.Backend {
		return []routing.Backend{{Service: key.Service, Port: key.Port, Weight: 1}}
	}
	under := func(path string) []routing.Match { return []routing.Match{{Path: path, PathType: routing.Prefix}} }
	rewrite := routing.Filter{Rewrite: &routing.Rewrite{Path: &routing.PathEdit{Value: "/admin", Prefix: true}}}
	put(n, n.tables.GatewayRoutes, &routing.Route{
		ID:      routing.ID{Kind: routing.KindHTTPRoute, Namespace: "default", Name: "shop"},
		Parents: []routing.Parent{parent},
		Rules: []routing.Rule{
			{Matches: under("/admin"), Backends: to(other)},
			{Matches: under("/old"), Filters: []routing.Filter{rewrite}, Backends: to(other)},
			{Matches: under("/moved"), Filters: []routing.Filter{{Redirect: &routing.Redirect{Status: 301}}}},
			{Backends: to(own)},
		},
	})
}

const onlyAdmin = `ingress: [{toPorts: [{ports: [{port: "8080"}], rules: {http: [{path: "/admin/.*"}]}}]}]`

func TestExplainFollowsMeshRoutes(t *testing.T) {
	onNode(t, func(n *testNode) {
		_, friend, foe := n.threePods()
		own := n.service(friend)
		other := n.service(foe)
		ip := netip.MustParseAddr("10.96.0.5")
		key := lb.FrontendKey{Address: ip, Port: 80, Protocol: l4.TCP}
		put(n, n.tables.Frontends, lb.Frontend{FrontendKey: key, ServicePort: own, L7: true, Routed: true})
		n.route(routing.Parent{Service: routing.ServicePort{Service: own.Service, Port: "80"}}, own, other)
		n.apply(cnp("foe", onlyAdmin))
		n.wantWays("client service/friend 80 GET /old/x?y", "+foe")
		n.wantWays("client 10.96.0.5 80 GET /old", "-foe")
		n.apply(cnp("client", "egress: [{toEndpoints: [{matchLabels: {app: friend}}]}]"))
		n.wantWays("client service/friend 80 GET /", "+friend")
		n.wantWays("client service/friend 80 GET /admin/x", "-foe")
		n.wantWays("client service/friend 80 GET /moved", "+service/friend")
		n.wantWays("client service/friend 80", "+friend -foe")
		n.apply(cnp("client", "egress: [{toEndpoints: [{matchLabels: {app: foe}}]}]"))
		a := n.wantWays("client service/friend 80 GET /admin/x", "-foe")
		if !strings.Contains(fmt.Sprint(a), "parent Service") {
			n.Errorf("the reason does not name the parent Service: %+v", a)
		}
	})
}

func TestExplainFollowsGateways(t *testing.T) {
	onNode(t, func(n *testNode) {
		_, friend, foe := n.threePods()
		n.node("node1", "172.29.1.11")
		id := routing.ID{Kind: routing.KindGateway, Namespace: "default", Name: "web"}
		ip := netip.MustParseAddr("192.0.2.1")
		put(n, n.tables.Gateways, &routing.Gateway{
			ID: id, Addresses: []netip.Addr{ip}, Ports: []routing.Port{{Protocol: l4.TCP, Number: 80, NodePort: 30080}},
			SourceRanges: []netip.Prefix{netip.MustParsePrefix("198.51.100.0/24"), netip.MustParsePrefix("10.0.0.0/8")},
		})
		listeners := []routing.Listener{{Name: "http", Protocol: routing.HTTP, Port: 80}}
		put(n, n.tables.GatewayListeners, &routing.Listeners{ID: id, Gateway: id, Listeners: listeners})
		n.route(routing.Parent{
			Listener: routing.ListenerKey{Of: id, Name: "http"}, Hostnames: []string{"shop.example"},
		},
			n.service(friend), n.service(foe))
		n.apply(cnp("friend", "ingress: [{fromEntities: [world]}]"))
		n.wantWays("198.51.100.10 192.0.2.1 80", "+foe -friend")
		n.wantWays("198.51.100.10 node/node1 30080", "+foe -friend")
		n.wantWays("198.51.100.10 192.0.2.1 80 GET /", "+192.0.2.1") // 404 for this Host
		n.wantWays("203.0.113.1 192.0.2.1 80", "-192.0.2.1")

		const anyQuery = `{toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]}`
		n.apply(cnp("client", `egress: [{toFQDNs: [{matchPattern: "*.example"}]}, `+anyQuery+"]"))
		n.wantWays("client shop.example 80 GET /admin", "+shop.example -foe")
		n.kernel.resolved = map[netip.Addr][]string{ip: {"shop.example."}}
		n.wantWays("client shop.example 80 GET /admin", "-foe")
		n.apply(cnp("client", "egress: [{toEntities: [ingress]}, "+anyQuery+"]"))
		n.wantWays("client shop.example 80 GET /admin", "+foe")

		n.apply(ccnp(ofGateways + "ingress: [{fromCIDR: [198.51.100.10/32]}], egress: [{toEntities: [cluster]}]"))
		n.wantWays("198.51.100.10 192.0.2.1 80", "+foe -friend")
		n.wantWays("198.51.100.11 192.0.2.1 80", "-foe -friend")
		n.wantWays("client shop.example 80 GET /admin", "-foe")
		n.apply(ccnp(ofGateways + "egress: [{toEntities: [host]}]"))
		n.wantWays("198.51.100.10 192.0.2.1 80", "-foe -friend")
		n.apply(ccnp(ofGateways + "egress: [{toEntities: [all]}]"))

		n.apply("{apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy, metadata: {name: firewall}, " +
			"spec: {nodeSelector: {}, ingress: [{fromEntities: [cluster]}]}}")
		n.wantWays("198.51.100.10 192.0.2.1 80", "-foe -friend")
	})
}

func TestExplainFollowsNodePorts(t *testing.T) {
	onNode(t, func(n *testNode) {
		_, friend, _ := n.threePods()
		n.node("node1", "172.29.1.11")
		n.node("node2", "172.29.1.12")
		for _, outside := range []bool{false, true} {
			put(n, n.tables.Frontends, lb.Frontend{
				Address: n.config.Node.Address, Port: 30080, Protocol: l4.TCP, Outside: outside,
				ServicePort: n.service(friend),
			})
		}
		n.apply(cnp("friend", "ingress: [{fromCIDR: [198.51.100.0/24]}, {fromEntities: [cluster]}]"))
		n.wantWays("198.51.100.10 node/node2 30080", "+friend")
		n.wantWays("203.0.113.1 172.29.1.12 30080", "-friend")
		n.wantWays("node/node2 node/node1 30080", "-friend") // It arrives as world.
		n.apply(cnp("client", "egress: [{toEntities: [host, remote-node]}]"))
		n.wantWays("client node/node2 30080", "+friend")
		n.wantWays("client node/node1 30080", "-friend") // Its own node balances at the socket.
	})
}

func TestExplainFollowsNodePortsToKubeProxy(t *testing.T) {
	onNode(t, func(n *testNode) {
		_, friend, _ := n.threePods()
		n.node("node1", "172.29.1.11")
		n.node("node2", "172.29.1.12")
		put(n, n.tables.Frontends, lb.Frontend{
			Address: n.config.Node.Address, Port: 30080, Protocol: l4.TCP, Outside: true,
			ServicePort: n.service(friend), Delegates: true,
		})
		n.apply(cnp("friend", "ingress: [{fromCIDR: [198.51.100.0/24]}]"))
		n.wantWays("198.51.100.10 node/node2 30080", "-friend")
		n.apply(cnp("friend", "ingress: [{fromEntities: [remote-node]}]"))
		n.wantWays("198.51.100.10 node/node2 30080", "+friend")
	})
}

func TestExplainFollowsOnlyPeersPodsPastCilium(t *testing.T) {
	onNode(t, func(n *testNode) {
		friend := n.withPorts()
		n.Policies.cfg.SharesCiliumPorts = true
		put(n, n.tables.Frontends, lb.Frontend{
			Address: n.config.Node.Address, Port: 30082, Protocol: l4.TCP, Outside: true,
			ServicePort: n.service(friend), Delegates: true, PolicyOnly: true,
		})

		n.apply(cnp("friend", "ingress: [{fromEntities: [world]}]"))
		n.wantWays("west/default/guest node/node2 30082", "+friend")
		n.wantWays("198.51.100.10 node/node2 30082", "+node/east/node2")
		n.apply(cnp("friend", "ingress: [{fromEntities: [all]}], ingressDeny: [{fromEndpoints: [{matchLabels: {app: guest}}]}]"))
		n.wantWays("west/default/guest node/node2 30082", "-friend")
	})
}

func TestExplainUsesResolvedNames(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.threePods()
		n.apply(cnp("client", "egress: [{toFQDNs: [{matchName: login.example}]}, {toCIDR: [203.0.113.0/24]}]"))
		n.wantWays("client 192.0.2.1 80", "-192.0.2.1")
		n.kernel.resolved = map[netip.Addr][]string{
			netip.MustParseAddr("192.0.2.1"):   {"api.example.", "login.example."},
			netip.MustParseAddr("203.0.113.1"): {"cdn.example."},
		}
		n.wantWays("client 192.0.2.1 80", "+192.0.2.1")
		n.wantWays("client api.example 80", "+api.example")
		n.wantWays("client CDN.example. 80", "+CDN.example.")
		n.wantWays("client other.example 80", "-other.example")
	})
}
