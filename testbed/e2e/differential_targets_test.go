package e2e

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/lb"
	"causeway/lb/routing"
)

// diffTarget is a client's destination.
type diffTarget struct {
	name string
	// kind is empty for a pod, whose kind depends on the client.
	kind      string
	addresses []netip.Addr
	ports     map[diffContent]uint16
	// alias, if set, is another way to name it to explain.
	alias string
	// peer is set if the addresses are its own.
	peer *diffPeer
	// backends must all respond to GET /admin while there is no policy.
	backends []*diffPeer
	// admits selects the clients that have a route to it.
	admits func(*diffPeer) bool
	// restricted is set if it rejects some clients even without a policy.
	restricted bool
}

// address returns an invalid one if the target has none of the family.
func (t *diffTarget) address(ipv6 bool) netip.Addr {
	if i := slices.IndexFunc(t.addresses, func(a netip.Addr) bool { return a.Is6() == ipv6 }); i >= 0 {
		return t.addresses[i]
	}
	return netip.Addr{}
}

func (b *diffBed) target(name string) *diffTarget {
	return b.targets[slices.IndexFunc(b.targets, func(t *diffTarget) bool { return t.name == name })]
}

func anyClient(*diffPeer) bool   { return true }
func inMesh(p *diffPeer) bool    { return p.cluster != "" }
func inEast(p *diffPeer) bool    { return p.cluster == "east" }
func ownPorts() diffPorts        { return diffPorts{plainPort, httpPort, httpsPort} }
func portsAt(n uint16) diffPorts { return diffPorts{n, n + 1, n + 2} }

type diffPorts struct{ plain, http, https uint16 }

func (p diffPorts) byContent() map[diffContent]uint16 {
	return map[diffContent]uint16{sendsTCP: p.plain, sendsUDP: p.plain, sendsHTTP: p.http, sendsHTTPS: p.https}
}

func (b *diffBed) addTargets() {
	for _, p := range b.clients() {
		t := &diffTarget{
			name: p.name, addresses: p.addresses(), ports: ownPorts().byContent(),
			peer: p, backends: []*diffPeer{p}, admits: inMesh,
		}
		switch {
		case p.isPod():
			t.alias = p.name
		case inMesh(p):
			t.kind = kindNode
			t.alias = p.name
			t.admits = anyClient
		default:
			t.kind = kindExternalHost
		}
		b.targets = append(b.targets, t)
	}
	b.gatewayIP, b.poolIP = b.unusedAddress(200), b.unusedAddress(201)
	services := b.addServices()
	b.addGateways()
	b.announcePoolIP()
	for _, s := range services {
		b.expose(s)
	}
}

// diffService is a Service of east. Its ports begin at port, and its node ports
// 30000 higher.
type diffService struct {
	name, kind, selector, annotations string
	port                              uint16
	backends                          []*diffPeer
	// external, if not nil, gives it node ports and the pool address, and may
	// change other fields.
	external func(*lb.Service)
}

func (s diffService) namespace() string { return strings.Split(s.backends[0].name, "/")[1] }

func (s diffService) manifest() string {
	p := portsAt(s.port)
	return fmt.Sprintf(`{apiVersion: v1, kind: Service, metadata: {name: %s, namespace: %s, annotations: {%s}},
  spec: {ipFamilyPolicy: PreferDualStack, selector: {%s}, ports: [
    {name: tcp, port: %d, targetPort: %d}, {name: udp, protocol: UDP, port: %[5]d, targetPort: %[6]d},
    {name: http, port: %d, targetPort: %d}, {name: https, port: %d, targetPort: %d}]}}`,
		s.name, s.namespace(), s.annotations, s.selector, p.plain, plainPort, p.http, httpPort, p.https, httpsPort)
}

func (b *diffBed) addServices() []diffService {
	pods := func(names ...string) (all []*diffPeer) {
		for _, name := range names {
			all = append(all, b.named(name))
		}
		return all
	}
	asItIs := func(*lb.Service) {}
	onlyLocal := func(s *lb.Service) {
		s.ExternalLocal = true
		s.ExternalIPs = nil
	}
	onlyOneClient := func(s *lb.Service) {
		client := b.outsiders[0].addresses()[0]
		s.RestrictedIPs, s.SourceRanges = s.ExternalIPs, []netip.Prefix{netip.PrefixFrom(client, client.BitLen())}
	}
	services := []diffService{
		{"a", kindClusterIP, "app: a", "", 100, pods("a"), asItIs},
		{"b", kindClusterIP, "app: b", "", 110, pods("b"), asItIs},
		{"c", kindClusterIP, "app: c", "", 120, pods("c"), onlyOneClient},
		{"d", kindClusterIP, "app: d", "", 130, pods("d"), onlyLocal},
		{"far", kindClusterIP, "app: e", global, 140, pods("e"), asItIs},
		{"shared", kindClusterIP, `shared: "yes"`, global, 150, pods("a", "b", "e"), nil},
		{"balanced", kindL7Service, `shared: "yes"`, global + ", " + throughProxy, 160, pods("a", "b", "e"), nil},
		{"split", kindRouteToService, "app: a", "", 170, pods("b"), nil},
		{"renamed", kindRouteRewrite, "app: b", "", 180, pods("b"), nil},
	}
	// Any node may announce the pool's address, so each needs a backend.
	if slices.Contains(b.nodesOf("east"), filteredNode) {
		services = append(services, diffService{"g", kindClusterIP, "app: g", "", 190, pods("g"), asItIs})
	}
	for _, s := range services {
		if strings.Contains(s.annotations, global) {
			b.declare(s.manifest(), "west")
		}
		t := &diffTarget{
			name: "Service " + s.name, kind: s.kind, ports: portsAt(s.port).byContent(),
			alias: "service/" + s.namespace() + "/" + s.name, backends: s.backends, admits: inEast,
		}
		for _, ip := range b.declare(s.manifest(), "east") {
			t.addresses = append(t.addresses, addr(ip))
		}
		if s.kind == kindRouteToService || s.kind == kindRouteRewrite {
			t.ports = map[diffContent]uint16{sendsHTTP: portsAt(s.port).http}
		}
		b.targets = append(b.targets, t)
	}
	return services
}

// expose adds the fields that only Kubernetes can set to the Service's entry in
// etcd, from which agents serve them in the same way.
func (b *diffBed) expose(s diffService) {
	if s.external == nil {
		return
	}
	store := b.store("east")
	key := lb.ServiceKey("east", lb.Name{Namespace: s.namespace(), Name: s.name})
	entry, err := store.Get(b.Context(), key)
	b.must(err)
	row, err := lb.DecodeService(key, entry.Value)
	b.must(err)
	const nodePorts = 30000
	for i := range row.Ports {
		row.Ports[i].NodePort = nodePorts + row.Ports[i].Port
	}
	row.ExternalIPs = []netip.Addr{b.poolIP}
	s.external(&row)
	b.must(store.Put(b.Context(), key, lb.EncodeService(row)))

	backend := s.backends[0]
	for _, node := range b.nodes[:2] {
		b.targets = append(b.targets, &diffTarget{
			name: "node port of " + s.name + " at " + node.name, kind: kindNodePort,
			addresses: node.addresses(), alias: node.name,
			ports: portsAt(nodePorts + s.port).byContent(), backends: s.backends, admits: anyClient,
			restricted: row.ExternalLocal && node.node != backend.node,
		})
	}
	if row.ExternalIPs == nil {
		return
	}
	kind := kindPoolElsewhere
	if inEast(backend) && backend.node == b.announcer {
		kind = kindPoolAnnouncer
	}
	b.targets = append(b.targets, &diffTarget{
		name: "pool address of " + s.name, kind: kind, addresses: row.ExternalIPs, ports: portsAt(s.port).byContent(),
		backends: s.backends, admits: anyClient, restricted: row.SourceRanges != nil,
	})
}

// announcePoolIP writes the row that the controller's address pool would.
func (b *diffBed) announcePoolIP() {
	announcers := announceBed{policyBed: b.policyBed}
	// The gateway leader begins by deleting the rows that are not its own.
	announcers.announcer(b.gatewayIP, b.nodesOf("east")...)
	row := routing.Change{Announcement: &routing.Announcement{
		ID: routing.ID{Kind: routing.KindService, Namespace: "red", Name: "a"}, Addresses: []netip.Addr{b.poolIP},
	}}
	value, err := row.Encode()
	b.must(err)
	b.must(b.store("east").Put(b.Context(), row.Key().String(), value))
	b.announcer = announcers.announcer(b.poolIP, b.nodesOf("east")...)
}

func (b *diffBed) addGateways() {
	object := func(kind, name, spec string) string {
		return fmt.Sprintf("{apiVersion: gateway.networking.k8s.io/v1, kind: %s, "+
			"metadata: {name: %s, namespace: red}, spec: {%s}}", kind, name, spec)
	}
	const (
		toA, toB   = "backendRefs: [{name: a, port: 101}]", "backendRefs: [{name: b, port: 111}]"
		toFar      = "backendRefs: [{name: far, port: 141}]"
		admin, old = "matches: [{path: {value: /admin}}], ", "matches: [{path: {value: /old}}], "
		far        = "matches: [{path: {value: /public}}], "
		toAdmin    = "filters: [{type: URLRewrite, " +
			"urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /admin}}}], "
		withRole = "filters: [{type: RequestHeaderModifier, " +
			"requestHeaderModifier: {set: [{name: X-Role, value: admin}]}}], "
		toRenamed = "backendRefs: [{name: renamed, port: 181}]"
	)
	rules := func(all ...string) string { return "rules: [{" + strings.Join(all, "}, {") + "}]" }
	_, err := b.agents["east/node1"].ApplyGatewayObjects(b.Context(), policyFileOf([]string{
		b.origin.secret("gateway, namespace: red"),
		object("Gateway", "web", fmt.Sprintf(`gatewayClassName: causeway, addresses: [{value: "%s"}], listeners: [
  {name: http, protocol: HTTP, port: %d},
  {name: https, protocol: HTTPS, port: %d, tls: {certificateRefs: [{name: gateway}]}},
  {name: tcp, protocol: TCP, port: %d}, {name: udp, protocol: UDP, port: %[4]d}]`,
			b.gatewayIP, httpPort, httpsPort, plainPort)),
		object("Gateway", "nodes", `gatewayClassName: causeway, listeners: [
  {name: http, protocol: HTTP, port: 9001}, {name: tls, protocol: TLS, port: 9002, tls: {mode: Passthrough}}]`),
		object("HTTPRoute", "web", "parentRefs: [{name: web}, {name: nodes, sectionName: http}], "+
			rules(toA, admin+toB, old+toAdmin+toA, far+withRole+toFar)),
		object("TCPRoute", "tcp", "parentRefs: [{name: web, sectionName: tcp}], "+
			rules("backendRefs: [{name: b, port: 110}]")),
		object("UDPRoute", "udp", "parentRefs: [{name: web, sectionName: udp}], "+
			rules("backendRefs: [{name: a, port: 100}]")),
		object("TLSRoute", "tls", `parentRefs: [{name: nodes, sectionName: tls}], hostnames: ["*`+diffDomain+`"], `+
			rules("backendRefs: [{name: b, port: 112}]")),
		object("HTTPRoute", "split", `parentRefs: [{group: "", kind: Service, name: split, port: 171}], `+
			rules("backendRefs: [{name: split, port: 171}]", admin+toB, far+withRole+toFar)),
		object("HTTPRoute", "renamed", `parentRefs: [{group: "", kind: Service, name: renamed, port: 181}], `+
			rules(toRenamed, old+toAdmin+toRenamed, far+toAdmin+toRenamed)),
	}).Manifests, "")
	b.must(err)
	backends := []*diffPeer{b.named("b")}
	b.targets = append(b.targets, &diffTarget{
		name: "Gateway web", kind: kindGateway, addresses: []netip.Addr{b.gatewayIP},
		ports: ownPorts().byContent(), backends: backends, admits: anyClient,
	})
	for _, node := range b.nodes[:2] {
		b.targets = append(b.targets, &diffTarget{
			name: "Gateway nodes at " + node.name, kind: kindNodeGateway, addresses: node.addresses(), alias: node.name,
			ports: map[diffContent]uint16{sendsHTTP: 9001, sendsHTTPS: 9002}, backends: backends, admits: anyClient,
		})
	}
}
