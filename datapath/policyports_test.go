package datapath_test

import (
	"bytes"
	"maps"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

// portsBed is a node port of east with a backend in each place, and pods of several clusters.
type portsBed struct {
	entry    *node
	backends map[string]*pod
	// serving is the backend that the port leads to.
	serving *pod
	// peer is west's pod, and neighbor that of east's other node.
	peer, neighbor *pod
	// ends has what selectors see of each identity.
	ends map[identity.Number]*policy.End
}

func newPortsBed(t *testing.T, opts options) *portsBed {
	opts.outside = true
	m := newPodsMesh(t, opts, 1, 1, 2, 3)
	b := &portsBed{
		entry: m.nodes[0], peer: m.nodes[2].addPod(400), neighbor: m.nodes[1].addPod(401),
		backends: map[string]*pod{
			"local": m.nodes[0].addPod(300), "remote": m.nodes[1].addPod(301), "foreign": m.nodes[3].addPod(302),
		},
		ends: map[identity.Number]*policy.End{
			identity.Unknown: {Kind: policy.Stranger}, identity.World: {Kind: policy.World},
			identity.RemoteNode: {Kind: policy.RemoteNode},
		},
	}

	pods := map[string]*pod{"peer": b.peer, "neighbor": b.neighbor}
	maps.Copy(pods, b.backends)
	for name, p := range pods {
		b.ends[p.row.Identity] = &policy.End{Kind: policy.Pod, Labels: map[string]string{"app": name}}
	}
	for _, backend := range b.backends {
		backend.ns.do(t, func() { serveEcho(t, netip.AddrPortFrom(backend.addr(), 7080)) })
	}
	return b
}

// port returns the node port, after making it lead to one backend.
func (b *portsBed) port(place string) netip.AddrPort {
	if b.serving != b.backends[place] {
		if b.serving != nil {
			b.entry.deleteOutsideTarget(b.serving)
		}
		b.serving = b.backends[place]
		b.entry.openOutside(b.entry.nodePort(), false, b.serving)
	}
	return b.entry.nodePort()
}

// enforce is pod.enforce with the bed's identities.
func (b *portsBed) enforce(p *pod, d policy.Direction, rules ...policy.Rule) *policy.Set {
	set := p.enforce(d, rules...)
	index := policy.NewIndex(set.Peers)
	for n, end := range b.ends {
		must(p.node.mesh.t, p.node.dp.Policies().PutIdentity(n, index.Of(end), nil))
	}
	return set
}

func allow(p policy.Peer) policy.Rule { return policy.Rule{Peers: []policy.Peer{p}} }
func deny(p policy.Peer) policy.Rule {
	return policy.Rule{Action: policy.Deny, Peers: []policy.Peer{p}}
}

func app(name string) policy.Peer {
	return policy.Peer{Kind: policy.Pod, Pods: policy.Selector{policy.Is("app", name)}}
}

func TestDenyRulesDenyAtNodePorts(t *testing.T) {
	t.Parallel()
	test := func(t *testing.T, opts options) {
		t.Parallel()
		b := newPortsBed(t, opts)
		b.checkNodesAndProxiedClients(t)
		b.checkPeersPods(t)
		b.checkEgress(t)
		b.checkOneWayDatagrams(t)
	}

	t.Run("IPv4", func(t *testing.T) { test(t, options{}) })
	if testenv.Includes(t, testenv.TierRelease) {
		t.Run("IPv6", func(t *testing.T) { test(t, allIPv6) })
	}
}

func (b *portsBed) checkPeersPods(t *testing.T) {
	anybody := policy.Peer{Any: true}
	world := policy.Peer{Kind: policy.World}
	podIP := policy.Peer{Block: single(b.peer.addr())}
	nodeIP := policy.Peer{Block: single(b.peer.node.row.Address)}

	for name, c := range map[string]struct {
		rules []policy.Rule
		// Another cluster does not take east's word for west's pod, except to deny it.
		inEast, elsewhere bool
	}{
		"a deny for the pod":               {[]policy.Rule{allow(anybody), deny(app("peer"))}, false, false},
		"a deny for its IP":                {[]policy.Rule{allow(nodeIP), deny(podIP)}, false, false},
		"a deny for another pod":           {[]policy.Rule{allow(world), deny(app("neighbor"))}, true, true},
		"a deny for its node's IP":         {[]policy.Rule{allow(anybody), deny(nodeIP)}, false, false},
		"the pod, and a deny for world":    {[]policy.Rule{allow(app("peer")), deny(world)}, true, false},
		"its node's IP":                    {[]policy.Rule{allow(nodeIP)}, true, false},
		"another pod, and nodes as entity": {[]policy.Rule{allow(app("neighbor")), allow(policy.Peer{Kind: policy.RemoteNode})}, false, false},
	} {
		for place, backend := range b.backends {
			want := c.inEast
			if place == "foreign" {
				want = c.elsewhere
			}

			set := b.enforce(backend, policy.Ingress, c.rules...)
			for _, network := range outsideVariants {
				if got := backend.node.admits(t, b.peer.ns.dialer(t, network, b.port(place)), 101); got != want {
					t.Errorf("%s to the %s backend under %s: admitted = %v", network, place, name, got)
				}
			}
			if place == "foreign" {
				continue
			}

			s, err := backend.node.dp.Policies().View().Standing(&policy.Flow{
				Direction: policy.Ingress, Pod: backend.addr(), Peer: b.peer.addr(),
				PeerIdentity: b.peer.row.Identity, Masqueraded: true,
			})
			must(t, err)
			if got := set.Permit(policy.Ingress, &s, policy.TCP, 7080).Allowed; got != want {
				t.Errorf("the proxy of the %s backend under %s: admitted = %v", place, name, got)
			}
		}
	}

	// Large packets have no room for the pod's address, and a new rule reaches an open connection.
	for _, place := range []string{"local", "remote"} {
		backend := b.backends[place]
		b.enforce(backend, policy.Ingress, allow(podIP), deny(policy.Peer{Block: single(b.neighbor.addr())}))
		conn, err := b.peer.ns.dial(t, "tcp", b.port(place))
		must(t, err)
		exchange(t, conn, 1<<20)

		before := backend.node.drops(datapath.DropPolicy)
		b.enforce(backend, policy.Ingress, allow(anybody), deny(app("peer")))
		conn.Write([]byte("?"))
		testenv.Eventually(t, "the open connection is denied", func() bool {
			return backend.node.drops(datapath.DropPolicy) > before
		})

		denied, err := backend.node.dp.Policies().View().Denials()
		if !slices.ContainsFunc(denied, func(s policy.Seen) bool {
			return s.Masqueraded && s.PeerIdentity == b.peer.row.Identity && s.Peer == b.peer.addr()
		}) {
			t.Errorf("the denials of the %s backend do not name the pod: %+v, %v", place, denied, err)
		}

		// Retransmissions would count as drops under the next rules.
		b.enforce(backend, policy.Ingress, allow(anybody))
		must(t, conn.(*net.TCPConn).SetLinger(0))
		conn.Close()
	}
}

// The proxy names a client from another node in its sockets' priority, and a node's process has only its address.
func (b *portsBed) checkNodesAndProxiedClients(t *testing.T) {
	b.entry.proxied()
	anybody := policy.Peer{Any: true}
	world := policy.Peer{Kind: policy.World}
	nodes := policy.Peer{Kind: policy.RemoteNode}

	for place, backend := range b.backends {
		if backend.node != b.entry {
			b.entry.routeFromPodSide(backend.node)
		}
		proxied := func(who identity.Number) dialer {
			return func(timeout time.Duration) (net.Conn, error) {
				return b.entry.dialAsWithin(t, who|identity.Masqueraded, netip.AddrPortFrom(backend.addr(), 7080), timeout)
			}
		}
		neighbor := proxied(b.neighbor.row.Identity)
		node := b.peer.node.ns.dialer(t, "tcp", b.port(place))

		for name, c := range map[string]struct {
			dial  dialer
			rules []policy.Rule
			want  bool
		}{
			"a denied pod":           {neighbor, []policy.Rule{allow(anybody), deny(app("neighbor"))}, false},
			"an allowed pod":         {neighbor, []policy.Rule{allow(app("neighbor"))}, true},
			"a pod as world":         {neighbor, []policy.Rule{allow(world), deny(app("peer"))}, true},
			"a denied peer's pod":    {proxied(b.peer.row.Identity), []policy.Rule{allow(world), deny(app("peer"))}, false},
			"a denied, proxied node": {proxied(identity.RemoteNode), []policy.Rule{allow(world), deny(nodes)}, false},
			"a denied node":          {node, []policy.Rule{allow(anybody), deny(nodes)}, false},
			"a node as world":        {node, []policy.Rule{allow(world), deny(app("peer"))}, true},
			"a node by its address":  {node, []policy.Rule{allow(nodes)}, false},
		} {
			b.enforce(backend, policy.Ingress, c.rules...)
			if got := backend.node.admits(t, c.dial, 1); got != c.want {
				t.Errorf("%s at the %s backend: admitted = %v", name, place, got)
			}
		}
	}

	pods, err := datapath.OpenLocalPods(b.entry.config.PinDir)
	must(t, err)
	defer pods.Close()
	for client, want := range map[*pod]netip.Addr{b.peer: b.peer.node.row.Address, b.neighbor: b.neighbor.addr()} {
		if who, seen, _ := pods.Remote(client.addr(), 1); who != client.row.Identity || seen != want {
			t.Errorf("the proxy takes %s for %s at %s, want %s at %s", client.addr(), who, seen, client.row.Identity, want)
		}
	}
}

func (b *portsBed) checkEgress(t *testing.T) {
	for _, backend := range b.backends {
		b.enforce(backend, policy.Ingress, allow(policy.Peer{Any: true}))
	}

	nodes := allow(policy.Peer{Kind: policy.RemoteNode})

	for _, client := range []*pod{b.neighbor, b.peer} {
		for place, backend := range b.backends {
			onPort := func(port uint16) policy.Rule {
				r := deny(app(place))
				r.Ports = []policy.Port{{Protocol: policy.TCP, First: port, Last: port}, {Protocol: policy.UDP, First: port, Last: port}}
				return r
			}

			for name, c := range map[string]struct {
				rule policy.Rule
				want bool
			}{
				"the backend's port": {onPort(7080), false},
				"the backend's IP":   {deny(policy.Peer{Block: single(backend.addr())}), false},
				"another port":       {onPort(7081), true},
				"another pod":        {deny(app("other")), true},
			} {
				b.enforce(client, policy.Egress, nodes, c.rule)
				for _, network := range outsideVariants {
					if got := client.node.admits(t, client.ns.dialer(t, network, b.port(place)), 101); got != c.want {
						t.Errorf("%s from %s to the %s backend, denying %s: admitted = %v", network, client.addr(), place, name, got)
					}
				}
			}
		}
	}
}

// A backend that never replies gets no denied datagram, and each allowed one.
func (b *portsBed) checkOneWayDatagrams(t *testing.T) {
	b.entry.deleteOutsideTarget(b.serving)
	b.serving = nil
	nodes := allow(policy.Peer{Kind: policy.RemoteNode})

	for place, like := range b.backends {
		sink := like.node.addPod(303)
		b.ends[sink.row.Identity] = &policy.End{Kind: policy.Pod, Labels: map[string]string{"app": "sink"}}
		b.entry.openOutside(b.entry.nodePort(), false, sink)
		var server *net.UDPConn
		var err error
		sink.ns.do(t, func() { server, err = net.ListenUDP("udp", &net.UDPAddr{Port: 7080}) })
		must(t, err)
		defer server.Close()

		for _, client := range []*pod{b.neighbor, b.peer} {
			send := func(rule policy.Rule, text []byte) {
				b.enforce(client, policy.Egress, nodes, rule)
				conn, err := client.ns.dial(t, "udp", b.entry.nodePort())
				must(t, err)
				defer conn.Close()
				_, err = conn.Write(text)
				must(t, err)
			}

			// The first fragment of the larger one has no room for a trailer.
			for _, size := range []int{101, 3000} {
				if size > 101 && place != "local" {
					continue
				}
				rules := []policy.Rule{deny(app("sink")), deny(policy.Peer{Block: single(sink.addr())})}
				if size > 101 && sink.addr().Is6() {
					rules = rules[:1]
				}
				for _, rule := range rules {
					before := client.node.drops(datapath.DropPolicy)
					send(rule, bytes.Repeat([]byte("d"), size))
					testenv.Eventually(t, "the datagram for the "+place+" backend is denied", func() bool {
						return client.node.drops(datapath.DropPolicy) > before
					})
				}

				want := bytes.Repeat([]byte("a"), size)
				got := make([]byte, 2*size)
				send(deny(app("other")), want)
				must(t, server.SetReadDeadline(time.Now().Add(30*time.Second)))
				n, err := server.Read(got)
				if !bytes.Equal(got[:n], want) {
					t.Fatalf("the %s backend got %.8q from %s (%v), want the %d allowed bytes", place, got[:n], client.addr(), err, size)
				}
			}
		}
		b.entry.deleteOutsideTarget(sink)
	}
}

// The proxy chooses a backend for each request, so its node names the identity that all share, or none.
func TestEgressDenyRulesReachTheBackendsOfProxiedPorts(t *testing.T) {
	t.Parallel()
	m := newOutsideMesh(t, options{}, 1, 1)
	n := m.nodes[0]
	client := m.nodes[1].addPod(400)
	web := n.addPod(300)
	other := n.addPod(301)
	b := &portsBed{ends: map[identity.Number]*policy.End{
		identity.Unknown: {Kind: policy.Stranger}, identity.RemoteNode: {Kind: policy.RemoteNode},
		web.row.Identity: {Kind: policy.Pod, Labels: map[string]string{"app": "web"}},
	}}

	n.openShop(lb.AffinityNone, web)
	n.setFrontend(n.proxied(), n.l7Shop())
	f := n.outsideFrontend(n.nodePort(), l4.TCP, false)
	f.L7Target = n.shop()
	must(t, n.dp.Frontends().Update(t.Context(), f))
	must(t, n.dp.Proxy().Set(n.listenL7()))

	admitsDenying := func(name string) bool {
		b.enforce(client, policy.Egress, allow(policy.Peer{Kind: policy.RemoteNode}), deny(app(name)))
		return client.node.admits(t, client.ns.dialer(t, "tcp", n.nodePort()), 1)
	}
	if !admitsDenying("db") {
		t.Error("a rule for another pod denies the connection")
	}
	if admitsDenying("web") {
		t.Error("a rule for the backend does not deny the connection")
	}

	must(t, n.dp.Targets().Update(t.Context(), n.shopTarget(other, l4.TCP)))
	if admitsDenying("db") {
		t.Error("a rule that may select one of several backends does not deny the connection")
	}
}
