package datapath_test

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

// askAll has a node ask every other one, as its agent does while a rule of the mesh denies pods.
func (n *node) askAll(t *testing.T, origins datapath.Origins) {
	all := map[netip.Addr]datapath.AskedNode{}
	for _, other := range n.mesh.nodes {
		if other != n {
			all[other.row.Address] = datapath.AskedNode{Address: other.row.Address, DeniesEgress: other.dp.Policies().Denials().Egress}
		}
	}

	origins.ByQuestion = true
	must(t, n.dp.Policies().PutOrigins(origins))
	must(t, n.dp.Policies().PutAskedNodes(all, true))
}

// denyEgress denies the server to the foe, and another port to the friend. The server's cluster has no policy.
func (b *balancerBed) denyEgress() {
	denyEgressToServer(b.t, map[*pod]string{b.server: "server", b.friend: "friend", b.foe: "foe"})
	must(b.t, b.foe.node.dp.Policies().PutOrigins(datapath.Origins{Denials: identity.PodDenials{Egress: true}}))
	for _, n := range b.m.nodes[:2] {
		n.askAll(b.t, datapath.Origins{})
	}
}

func TestEgressDenyRulesHoldAtLoadBalancerIPs(t *testing.T) {
	t.Parallel()
	inBothModes(t, options{}, (*balancerBed).testEgressDenial)
}

func TestEgressDenyRulesHoldAtLoadBalancerIPsInEveryVariant(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	for name, opts := range map[string]options{
		"IPv6": allIPv6, "clsact": {clsact: true}, "WireGuard": {encrypted: true}, "aliases": {sameRanges: true},
	} {
		t.Run(name, func(t *testing.T) { inBothModes(t, opts, (*balancerBed).testEgressDenial) })
	}
}

func (b *balancerBed) testEgressDenial() {
	t := b.t
	sources := map[route]netip.Addr{}
	for _, r := range b.routesOf(b.friend, b.foe, b.host) {
		sources[r] = r.source(t)
	}

	b.denyEgress()
	for _, r := range b.routesOf(b.friend, b.host) {
		if now := r.source(t); now != sources[r] {
			t.Errorf("the server sees %s as %s, and has seen it as %s", r, now, sources[r])
		}
	}
	wantDenied(t, b.m, "an egress rule", b.routesOf(b.foe))
}

func TestEgressDenyRulesStopOneWayDatagramsAtLoadBalancerIPs(t *testing.T) {
	t.Parallel()
	for name, chained := range map[string]bool{"cni": false, "chained": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			b := newSilentBalancerBed(t, options{chained: chained})
			s := newSink(t, b.server.ns, netip.AddrPortFrom(b.server.addr(), 7080))
			b.denyEgress()

			routes := map[string][]route{"friend": b.routesOf(b.friend), "foe": b.routesOf(b.foe)}
			s.checkOneWay(t, routes, 101)
			s.checkOneWay(t, routes, 4000)
		})
	}
}

// A packet of which the node has no record may be any of its pods'. A hidden backend is no pod to the peer.
func TestEgressDenyRulesWithUnknownSendersAndHiddenPods(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	inBothModes(t, options{}, func(b *balancerBed) {
		t := b.t
		peer := b.foe.node
		b.denyEgress()

		peer.limit(t, b.server.node)
		b.wantServed(b.friend)
		wantDenied(t, b.m, "a hidden client", b.routesOf(b.foe))

		s := newSink(t, b.server.ns, netip.AddrPortFrom(b.server.addr(), 7081))
		defer s.Close()
		peer.ns.command(t, "nft", "table ip scrub { chain out { type filter hook forward priority 0; udp dport 81 ip id set 7; }; }")
		for _, r := range b.routesOf(b.friend) {
			s.wantDropped(t, r, func() { r.send(t, 1).Close() })
		}
		peer.ns.command(t, "nft", "delete table ip scrub")

		for _, n := range b.m.nodes[:2] {
			n.limit(t, peer)
		}
		route{b.foe, b.ips[0]}.wantServed(t, 1)
	})
}

// wantWithheld sends datagrams along a route until its receiver drops one for the lack of an answer.
func (b *balancerBed) wantWithheld(s *sink, r route, size int) {
	t := b.t
	home := b.server.node
	t.Helper()
	before := home.drops(datapath.DropNoTunnel)
	testenv.Eventually(t, "a datagram from "+r.String()+" is dropped", func() bool {
		r.send(t, size).Close()
		return len(s.arrivals) > 0 || home.drops(datapath.DropNoTunnel) > before
	})

	if len(s.arrivals) > 0 {
		t.Fatalf("an unchecked datagram from %s has arrived", r)
	}
}

func TestSilentNodeReachesNoPodUnderEgressDenyRules(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	for name, chained := range map[string]bool{"cni": false, "chained": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			newSilentBalancerBed(t, options{chained: chained}).testSilentNode()
		})
	}
}

func (b *balancerBed) testSilentNode() {
	t := b.t
	home := b.server.node
	peer := b.foe.node
	backend := netip.AddrPortFrom(b.server.addr(), 7080)
	s := newSink(t, b.server.ns, backend)
	b.server.ns.do(t, func() {
		l, err := net.Listen("tcp", backend.String())
		must(t, err)
		t.Cleanup(func() { l.Close() })
	})

	// The tunnel depends on servers in the host's network, such as etcd.
	onHost := &pod{node: home, ns: home.ns, row: identity.Endpoint{Address: home.row.Address}}
	onHost.serveIdentify()
	toHost := route{b.host, netip.AddrPortFrom(b.ips[1].Addr().Next(), 81)}
	peer.ns.command(t, "ip", "route", "add", toHost.to.Addr().String(), "via", home.row.Address.String())
	if b.m.options.chained {
		home.balanceAsKubeProxy(t, toHost.to, onHost)
	} else {
		home.openOutside(toHost.to, true, onHost) // This makes it another Service.
	}

	b.denyEgress()
	peer.blockTunnel(t)
	denied := route{b.foe, b.ips[0]}
	allowed := route{b.friend, b.ips[0]}
	b.wantWithheld(s, denied, 1)
	if denied.from.ns.connects(t, denied.to) {
		t.Errorf("TCP from %s connects", denied)
	}
	toHost.source(t)

	peer.ns.command(t, "nft", "delete table inet cut")
	testenv.Eventually(t, allowed.String()+" connects again", func() bool { return allowed.from.ns.connects(t, allowed.to) })
	s.wantDelivered(t, allowed, 101)
}

// A tunnel over IPv6 cannot return such a datagram. Only a chained pod has an MTU that allows it.
func TestEgressDenyRulesStopDatagramsThatExceedTheTunnel(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	opts := allIPv6
	opts.chained = true
	b := newSilentBalancerBed(t, opts)
	s := newSink(t, b.server.ns, netip.AddrPortFrom(b.server.addr(), 7080))
	b.denyEgress()

	const size = 1450
	b.wantWithheld(s, route{b.foe, b.ips[0]}, size)

	// An allowed flow loses only its start.
	conn := route{b.friend, b.ips[0]}.send(t, size)
	defer conn.Close()
	testenv.Eventually(t, "an allowed datagram arrives", func() bool {
		_, err := conn.Write(make([]byte, size))
		must(t, err)
		return len(s.arrivals) > 0
	})
}

// balancerIP returns the frontend of a load balancer IP, after making it lead to one backend.
func (b *portsBed) balancerIP(place string) netip.AddrPort {
	at := netip.AddrPortFrom(outsider(b.peer.addr()), 81)
	if b.serving != nil {
		b.entry.deleteOutsideTarget(b.serving)
	}
	b.serving = b.backends[place]
	b.entry.openOutside(at, false, b.serving)
	return at
}

// The receiving cluster has no rule of its own.
func TestDenyRulesHoldAtLoadBalancerIPsForBackendsElsewhere(t *testing.T) {
	t.Parallel()
	test := func(t *testing.T, opts options, masqueraded bool) {
		t.Parallel()
		testenv.Tools(t, "nft")
		b := newPortsBed(t, opts)
		client := b.peer.node

		// The client's own cluster has a backend too.
		b.backends["returning"] = client.addPod(303)
		b.ends[b.backends["returning"].row.Identity] = &policy.End{Kind: policy.Pod, Labels: map[string]string{"app": "returning"}}
		b.backends["returning"].ns.do(t, func() { serveEcho(t, netip.AddrPortFrom(b.backends["returning"].addr(), 7080)) })

		client.ns.command(t, "ip", "route", "add", outsider(b.peer.addr()).String(), "via", b.entry.row.Address.String())
		client.masqueradePort81(t)
		if !masqueraded {
			client.ns.command(t, "nft", "delete table inet plugin")
			client.routePodIPs(t, b.entry)
		}
		b.entry.askAll(t, datapath.Origins{})
		must(t, client.dp.Policies().PutOrigins(datapath.Origins{Denials: identity.PodDenials{Egress: true}}))

		b.checkIngressAtBalancerIP(t)
		b.checkEgressAtBalancerIP(t)
		if masqueraded { // The proxy knows any other pod by its IP.
			b.checkProxyAtBalancerIP(t)
		}
	}

	t.Run("IPv4", func(t *testing.T) { test(t, options{}, true) })
	if testenv.Includes(t, testenv.TierRelease) {
		t.Run("IPv6", func(t *testing.T) { test(t, allIPv6, true) })
		t.Run("not masqueraded", func(t *testing.T) { test(t, options{}, false) })
	}
}

func (b *portsBed) checkIngressAtBalancerIP(t *testing.T) {
	anybody := allow(policy.Peer{Any: true})
	for _, place := range []string{"foreign", "returning"} {
		backend := b.backends[place]
		at := b.balancerIP(place)
		for name, c := range map[string]struct {
			from  namespace
			rules []policy.Rule
			want  bool
		}{
			"a denied pod":                  {b.peer.ns, []policy.Rule{anybody, deny(app("peer"))}, false},
			"another pod":                   {b.peer.ns, []policy.Rule{anybody, deny(app("other"))}, true},
			"a pod that is only allowed":    {b.peer.ns, []policy.Rule{allow(app("peer"))}, false},
			"a process of the denied pod's": {b.peer.node.ns, []policy.Rule{anybody, deny(app("peer"))}, true},
		} {
			b.enforce(backend, policy.Ingress, c.rules...)
			for _, network := range outsideVariants {
				if got := backend.node.admits(t, c.from.dialer(t, network, at), 101); got != c.want {
					t.Errorf("%s from %s to the %s backend: admitted = %v", network, name, place, got)
				}
			}
		}
		b.enforce(backend, policy.Ingress, anybody)
	}
}

func (b *portsBed) checkEgressAtBalancerIP(t *testing.T) {
	for place := range b.backends {
		at := b.balancerIP(place)

		// Without room for its address, a third cluster's backend is an unknown pod.
		isNamed := place != "foreign" || at.Addr().Is4()
		for denied, want := range map[string]bool{place: false, "other": isNamed} {
			b.enforce(b.peer, policy.Egress, allow(policy.Peer{Any: true}), deny(app(denied)))
			for _, network := range outsideVariants {
				if got := b.peer.node.admits(t, b.peer.ns.dialer(t, network, at), 101); got != want {
					t.Errorf("%s to the %s backend, denying %s: admitted = %v", network, place, denied, got)
				}
			}
		}
	}
	b.enforce(b.peer, policy.Egress, allow(policy.Peer{Any: true}))
}

// With l7-external, the proxy learns of the pod, and passes it on as a claim.
func (b *portsBed) checkProxyAtBalancerIP(t *testing.T) {
	n := b.entry
	at := b.balancerIP("local")
	n.openShop(lb.AffinityNone, b.backends["local"])
	n.setFrontend(n.proxied(), n.l7Shop())
	f := n.outsideFrontend(at, l4.TCP, false)
	f.L7Target = n.shop()
	must(t, n.dp.Frontends().Update(t.Context(), f))
	must(t, n.dp.Proxy().Set(n.listenL7()))

	pods, err := datapath.OpenLocalPods(n.config.PinDir)
	must(t, err)
	defer pods.Close()

	proxy, client := seen(t, b.peer.ns.ask(t, at))
	if pod, ok := pods.Behind(client, proxy); !ok || pod != b.peer.row.Identity {
		t.Errorf("the proxy takes the pod for %s (%v), want %s", pod, ok, b.peer.row.Identity)
	}
	if pod, ok := pods.Behind(netip.AddrPortFrom(client.Addr(), 1), proxy); !ok || pod != identity.Unknown {
		t.Errorf("the proxy takes a connection without a note for %s (%v), want an unknown pod", pod, ok)
	}
	proxy, client = seen(t, b.peer.node.ns.ask(t, at))
	if pod, ok := pods.Behind(client, proxy); ok {
		t.Errorf("the proxy takes a node's process for the pod %s", pod)
	}

	world := allow(policy.Peer{Kind: policy.World})
	for _, place := range []string{"local", "remote"} {
		backend := b.backends[place]
		if backend.node != n {
			n.routeFromPodSide(backend.node)
		}
		claimed := func(timeout time.Duration) (net.Conn, error) {
			who := b.peer.row.Identity | identity.Masqueraded | identity.Claimed
			return n.dialAsWithin(t, who, netip.AddrPortFrom(backend.addr(), 7080), timeout)
		}

		for name, c := range map[string]struct {
			rules []policy.Rule
			want  bool
		}{
			"denied":       {[]policy.Rule{world, deny(app("peer"))}, false},
			"not denied":   {[]policy.Rule{world, deny(app("other"))}, true},
			"only allowed": {[]policy.Rule{allow(app("peer"))}, false},
		} {
			b.enforce(backend, policy.Ingress, c.rules...)
			if got := backend.node.admits(t, claimed, 1); got != c.want {
				t.Errorf("a proxied pod that is %s at the %s backend: admitted = %v", name, place, got)
			}
		}
	}

	for denied, want := range map[string]bool{"local": false, "other": true} {
		b.enforce(b.peer, policy.Egress, allow(policy.Peer{Any: true}), deny(app(denied)))
		if got := b.peer.node.admits(t, b.peer.ns.dialer(t, "tcp", at), 1); got != want {
			t.Errorf("through the proxy, denying egress to %s: admitted = %v", denied, got)
		}
	}
}

// A VPN between the nodes carries their IPs, and the packets to the load balancer's.
func TestDenyRulesHoldOnAnL3Interface(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	inBothModes(t, options{}, func(b *balancerBed) {
		t := b.t
		home := b.server.node
		peer := b.foe.node
		b.ips = b.ips[:1]
		near := netip.MustParseAddr("203.0.113.1")
		far := netip.MustParseAddr("203.0.113.2")
		connectByVPN(t, [2]namespace{home.ns, peer.ns}, [2]netip.Addr{near, far})
		peer.ns.command(t, "ip", "route", "replace", b.ips[0].Addr().String(), "dev", "vpn0")

		home.config.L3Interfaces = "vpn0"
		home.restart()
		home.serveLinks(t)
		peer.serveLinks(t)
		if !b.m.options.chained {
			home.openOutside(b.ips[0], false, b.server)
		}
		b.wantServed(b.foe)

		askAtVPNAddress := func() {
			must(t, home.dp.Policies().PutAskedNodes(map[netip.Addr]datapath.AskedNode{far: {Address: peer.row.Address}}, false))
		}
		b.enforce(false, denyFoe())
		askAtVPNAddress()
		b.wantServed(b.friend, b.host)
		wantDenied(t, b.m, "an ingress rule", b.routesOf(b.foe))

		b.enforce(false, policy.Rule{Action: policy.Deny, Peers: byRole("other")})
		b.denyEgress()
		askAtVPNAddress()
		b.wantServed(b.friend, b.host)
		wantDenied(t, b.m, "an egress rule", b.routesOf(b.foe))
	})
}
