package e2e

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
)

// idleSetup has the clients and servers of every kind of connection through agedNode.
// Kinds that involve a node IP or the external host use the underlay's IP family,
// and the others every family that pods have.
type idleSetup struct {
	agedBed
	// client is a pod on agedNode without a policy.
	client *party
	// near is a pod on agedNode, and peer one in west.
	near, peer, external *idleServer
	nodeIP               netip.Addr
	sockets              *nodeSockets
}

func (b agedBed) idleKinds() []idleKind {
	b.Helper()
	// The neighbor's external host is east's etcd, so this one has its own share.
	external := partyAt("external", b.bed.Internals().KVStoreNS("west"), mustState(b.T, b.bed).Clusters[1].KVStore.Address)
	s := idleSetup{
		agedBed: b, client: b.quietPod("east", "node1", "client"), external: b.idleServer(external),
		near: b.idleServer(b.quietPod("east", "node1", "near")), peer: b.idleServer(b.quietPod("west", "node1", "peer")),
		nodeIP: b.east.Nodes[0].Address, sockets: b.nodeSockets("east", "node1"),
	}
	kinds := slices.Concat(s.scopedKinds(), s.serviceKinds(s.near, 1), s.serviceKinds(s.peer, 2))
	if len(b.east.Nodes) > 1 {
		kinds = append(kinds, s.serviceKinds(b.idleServer(b.quietPod("east", "node2", "far")), 3)...)
	}
	return slices.Concat(kinds, s.policyKinds(), s.masqueradedKinds())
}

// socket dials as an ordinary process of the client does.
func (s idleSetup) socket(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
	return s.sockets.dial(ctx, s.client.netns, "tcp", to)
}

func (s idleSetup) scopedKinds() []idleKind {
	s.command("east/node1", "clustermesh", "peers", "set-scope", "west", "--export", "default")
	node := partyAt("node", s.bed.Internals().NodeNS("east", "node1"), s.nodeIP)
	peerIP := s.peer.v4
	if s.nodeIP.Is6() {
		peerIP = s.peer.v6
	}
	return []idleKind{
		{"the node to a scoped peer", withPort(idlePort, peerIP), s.peer, node.packets},
		{"a scoped peer to a pod", withPort(idlePort, s.near.ips()...), s.near, s.peer.packets},
	}
}

// serviceKinds returns the ways to a backend. n makes its ports and IPs unique.
func (s idleSetup) serviceKinds(backend *idleServer, n uint16) []idleKind {
	port := 30000 + n
	listener := 8000 + n
	l4 := s.serviceFor(backend, backend.name, port, "")
	l7 := s.serviceFor(backend, backend.name+"-l7", 80, "service.cilium.io/lb-l7: enabled")
	_, err := s.agent("east").ApplyGatewayObjects(s.Context(), fmt.Appendf(nil, `
{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: %s},
  spec: {gatewayClassName: causeway, listeners: [{name: http, protocol: HTTP, port: %d}]}}
---
{apiVersion: gateway.networking.k8s.io/v1, kind: HTTPRoute, metadata: {name: %[1]s},
  spec: {parentRefs: [{name: %[1]s}], rules: [{backendRefs: [{name: %[1]s, port: %[3]d}]}]}}`,
		backend.name, listener, port), "default")
	s.must(err)
	kind := func(name string, to []netip.AddrPort, dial dialFunc) idleKind {
		return idleKind{name + ", backend " + backend.name, to, backend, dial}
	}
	kinds := []idleKind{
		kind("a socket to a cluster IP", l4, s.socket),
		kind("packets to a cluster IP", l4, s.client.packets),
		kind("a socket to lb-l7", l7, s.socket),
		kind("packets to lb-l7", l7, s.client.packets),
		kind("gateway", withPort(listener, s.nodeIP), s.external.packets),
	}
	if s.east.Chained && backend != s.peer {
		return kinds // kube-proxy would serve the others
	}
	ip := s.routeBalancerIP(n)
	s.expose(backend.name, ip)
	return append(kinds,
		kind("node port", withPort(port, s.nodeIP), s.external.packets),
		kind("load balancer IP", withPort(port, ip), s.external.packets))
}

// routeBalancerIP returns an IP that the external host routes to agedNode.
func (s idleSetup) routeBalancerIP(n uint16) netip.Addr {
	ip := fmt.Sprint("203.0.113.", n)
	if s.nodeIP.Is6() {
		ip = fmt.Sprint("2001:db8:113::", n)
	}
	s.command("west/kvstore", "ip", "route", "add", ip, "via", s.nodeIP.String())
	if s.east.VM.IsValid() {
		// The VPC passes only the sources that a node's interface owns.
		s.command("underlay", "nft", "add element netdev vpc cluster1_node1 { "+ip+" }")
	}
	return addr(ip)
}

// Each of these pods is closed in one direction, so replies need their connection's entry.
func (s idleSetup) policyKinds() []idleKind {
	guarded := s.quietPod("east", "node1", "guarded")
	named := s.quietPod("east", "node1", "named")
	db := s.idleServer(s.quietPod("east", "node1", "db"))
	s.apply("east",
		ciliumAbout("guarded", "ingress: [{}], egress: [{toEntities: [all]}]"),
		ciliumAbout("db", "egress: [{}], ingress: [{fromEntities: [all]}]"),
		ciliumAbout("named", fmt.Sprintf(`ingress: [{}], egress: [{toFQDNs: [{matchName: db.example}]},
  {toEndpoints: [{}], toPorts: [{ports: [{port: "53"}], rules: {dns: [{matchPattern: "*"}]}}]},
  {toEndpoints: [{}], toPorts: [{ports: [{port: "%d", protocol: TCP}], rules: {http: [{method: GET}]}}]}]`, idlePort)))
	resolve := s.serveName(s.near.party, "db.example", s.external.ips()[0])
	byName := func(ctx context.Context, to netip.AddrPort) (net.Conn, error) {
		if err := resolve(named); err != nil {
			return nil, err
		}
		return named.packets(ctx, to)
	}
	near := withPort(idlePort, s.near.ips()...)
	return []idleKind{
		{"egress policy", near, s.near, guarded.packets},
		{"egress policy, from a low port", near, s.near, guarded.fromPorts(5967)},
		{"ingress policy", withPort(idlePort, db.ips()...), db, s.peer.fromPorts(5967)},
		{"HTTP rule", near, s.near, named.packets},
		{"FQDN rule", withPort(idlePort, s.external.ips()...), s.external, byName},
	}
}

func (s idleSetup) masqueradedKinds() []idleKind {
	to := withPort(idlePort, s.external.ips()...)
	return []idleKind{
		{"masqueraded", to, s.external, s.client.packets},
		// masquerade.bpf leaves ports below 1024 to nftables.
		{"masqueraded by nftables", to, s.external, s.client.fromPorts(600)},
	}
}
