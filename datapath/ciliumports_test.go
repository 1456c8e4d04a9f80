package datapath_test

import (
	"errors"
	"fmt"
	"net/netip"
	"testing"

	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/policy"
)

// ciliumPortsBed is a portsBed whose node port Cilium serves. A NAT rule on the uplink stands
// for Cilium. It leads to a server of the node, which shows that a client has taken the network.
type ciliumPortsBed struct{ portsBed }

func newCiliumPortsBed(t *testing.T) *ciliumPortsBed {
	testenv.Tools(t, "nft")
	m := newMesh(t, options{numbered: true, outside: true}, 1, 1, 2)
	for _, n := range m.nodes[:2] {
		n.config.BesideCilium = true
		n.restart()
	}
	east := m.nodes[0]
	west := m.nodes[2]
	for _, pair := range [][2]*node{{east, west}, {west, east}} {
		row := pair[0].numberedTunnelTo(pair[1])
		row.AtAddress = true
		must(t, pair[0].dp.Tunnels().Update(t.Context(), row))
	}

	b := &ciliumPortsBed{portsBed{
		entry: east, peer: west.startPod(m.options.inSubnet(20), 400).publish(),
		backends: map[string]*pod{
			"local":  east.startPod(m.options.inSubnet(21), 300).publish().serveIdentify(),
			"remote": m.nodes[1].startPod(m.options.inSubnet(22), 301).publish().serveIdentify(),
		},
		ends: map[identity.Number]*policy.End{
			identity.World: {Kind: policy.World}, identity.RemoteNode: {Kind: policy.RemoteNode},
		},
	}}
	b.ends[b.peer.row.Identity] = &policy.End{Kind: policy.Pod, Labels: map[string]string{"app": "peer"}}
	for place, backend := range b.backends {
		b.ends[backend.row.Identity] = &policy.End{Kind: policy.Pod, Labels: map[string]string{"app": place}}
	}

	east.ns.do(t, func() { serveIdentifyOn(t, netip.AddrPortFrom(east.row.Address, 7080)) })
	east.ns.command(t, "nft", fmt.Sprintf(`table inet cilium { chain in { type nat hook prerouting priority dstnat;
		iifname eth0 meta l4proto { tcp, udp } th dport %d redirect to :7080; }; }`, nodePort))
	west.ns.command(t, "nft", `table inet pods { chain out { type nat hook postrouting priority srcnat;
		oifname eth0 meta iif != 0 masquerade; }; }`)
	return b
}

// open gives the port the frontends of a Service that is not global, and at most one backend.
func (b *ciliumPortsBed) open(t *testing.T, backend *pod) {
	if b.serving != nil {
		b.entry.deleteOutsideTarget(b.serving)
	}
	b.serving = backend

	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		f := b.entry.outsideFrontend(b.entry.nodePort(), protocol, false)
		f.Delegates = true
		f.PolicyOnly = true
		must(t, b.entry.dp.Frontends().Update(t.Context(), f))
		if backend != nil {
			must(t, b.entry.dp.Targets().Update(t.Context(), b.entry.shopTarget(backend, protocol)))
		}
	}
}

func (b *ciliumPortsBed) wantServer(t *testing.T, what string, from namespace, want netip.Addr) {
	t.Helper()
	for _, network := range outsideVariants {
		got, conn := externalHost{ns: from}.ask(t, network, b.entry.nodePort())
		conn.Close()
		if got.by != want {
			t.Errorf("%s: %s is served by %s, want %s", what, network, got.by, want)
		}
	}
}

func (b *ciliumPortsBed) wantRefusal(t *testing.T, what string) {
	t.Helper()
	for _, network := range outsideVariants {
		conn, err := b.peer.ns.dial(t, network, b.entry.nodePort())
		if err == nil {
			conn.Write([]byte("?"))
			_, err = readServedBy(conn)
			conn.Close()
		}
		if !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("%s: %s: %v, want a refusal", what, network, err)
		}
	}
}

func TestPeersPodsKeepTheirIdentityAtCiliumsPorts(t *testing.T) {
	t.Parallel()
	b := newCiliumPortsBed(t)
	cilium := b.entry.row.Address
	anybody := allow(policy.Peer{Any: true})
	wantAdmitted := func(what string, judge *node, want bool) {
		t.Helper()
		for _, network := range outsideVariants {
			if got := judge.admits(t, b.peer.ns.dialer(t, network, b.entry.nodePort()), 1); got != want {
				t.Errorf("%s: %s is admitted = %v", what, network, got)
			}
		}
	}

	b.wantRefusal(t, "a port that the agent has yet to learn")
	listed := datapath.Exports{datapath.ExportPort(l4.TCP, nodePort): {}, datapath.ExportPort(l4.UDP, nodePort): {}}
	must(t, b.entry.dp.Scopes().SetOpenPorts(listed, true))
	b.wantRefusal(t, "a port that is listed before it has a frontend")
	b.open(t, nil)
	b.wantRefusal(t, "a port without a backend")

	b.open(t, b.entry.asPod(b.entry.ns, b.backends["remote"].node.row.Address))
	b.wantServer(t, "a backend in a host's network", b.peer.ns, cilium)

	for place, backend := range b.backends {
		b.open(t, backend)
		b.wantServer(t, "the pod", b.peer.ns, backend.addr())
		b.wantServer(t, "its node", b.peer.node.ns, cilium)

		b.enforce(backend, policy.Ingress, anybody, deny(app("peer")))
		wantAdmitted("the "+place+" backend denies the pod", backend.node, false)
		b.enforce(backend, policy.Ingress, allow(app("peer")))
		wantAdmitted("the "+place+" backend allows the pod", backend.node, true)

		b.enforce(b.peer, policy.Egress, anybody, deny(app(place)))
		wantAdmitted("the pod denies the "+place+" backend", b.peer.node, false)
		b.enforce(b.peer, policy.Egress, anybody, deny(app("other")))
		wantAdmitted("the pod allows the "+place+" backend", b.peer.node, true)
	}
}

func TestCiliumsEnvoyKeepsItsPorts(t *testing.T) {
	t.Parallel()
	b := newCiliumPortsBed(t)

	// The Services of Cilium's Ingress and Gateways need no backend.
	for what, backend := range map[string]*pod{"with a pod": b.backends["local"], "without a backend": nil} {
		b.open(t, backend)
		for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
			f := b.entry.outsideFrontend(b.entry.nodePort(), protocol, false)
			f.Delegates = true
			f.PolicyOnly = true
			f.Routed = true
			must(t, b.entry.dp.Frontends().Update(t.Context(), f))
		}
		b.wantServer(t, what, b.peer.ns, b.entry.row.Address)
	}
}

func TestPeersPodsGetOnlyThePodsOfAMixedPort(t *testing.T) {
	t.Parallel()
	b := newCiliumPortsBed(t)
	server := b.backends["remote"]
	host := b.entry.asPod(b.entry.ns, b.backends["remote"].node.row.Address)
	b.open(t, nil)

	for name, c := range map[string]struct {
		order       []*pod
		quarantined bool
	}{
		"the pod is first":       {order: []*pod{server, host}},
		"the pod is last":        {order: []*pod{host, server}},
		"the pod is quarantined": {order: []*pod{host, server}, quarantined: true},
	} {
		for _, backend := range c.order {
			for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
				target := b.entry.shopTarget(backend, protocol)
				target.Quarantined = c.quarantined && backend == server
				must(t, b.entry.dp.Targets().Update(t.Context(), target))
			}
		}

		// Each connection draws a backend.
		for range 10 {
			b.wantServer(t, name, b.peer.ns, server.addr())
		}
		b.wantServer(t, name+", for its node", b.peer.node.ns, b.entry.row.Address)

		for _, backend := range c.order {
			b.entry.deleteOutsideTarget(backend)
		}
	}
}

func TestDenyRulesHoldAtCiliumsLoadBalancerIPs(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	t.Parallel()
	b := newCiliumPortsBed(t)
	east := b.entry
	west := b.peer.node
	anybody := allow(policy.Peer{Any: true})

	at := netip.AddrPortFrom(outsider(east.row.Address), nodePort)
	west.ns.command(t, "ip", "route", "add", at.Addr().String(), "via", east.row.Address.String())
	for _, backend := range b.backends {
		asked := map[netip.Addr]datapath.AskedNode{
			west.row.Address: {Address: west.row.Address}, backend.node.row.Address: {Address: backend.node.row.Address},
		}
		must(t, east.dp.Policies().PutAskedNodes(asked, false))
		must(t, backend.node.dp.Policies().PutOrigins(datapath.Origins{ByQuestion: true, Peers: true}))
	}
	wantServer := func(what string, from namespace, want netip.Addr) {
		t.Helper()
		for _, network := range outsideVariants {
			got, conn := externalHost{ns: from}.ask(t, network, at)
			conn.Close()
			if got.by != want {
				t.Errorf("%s: %s is served by %s, want %s", what, network, got.by, want)
			}
		}
	}

	for place, backend := range b.backends {
		b.open(t, backend)
		for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
			f := east.outsideFrontend(at, protocol, false)
			f.Delegates = true
			f.PolicyOnly = true
			must(t, east.dp.Frontends().Update(t.Context(), f))
		}

		b.enforce(backend, policy.Ingress, anybody, deny(app("other")))
		wantServer("the pod", b.peer.ns, backend.addr())
		wantServer("its node", west.ns, east.row.Address)

		b.enforce(backend, policy.Ingress, anybody, deny(app("peer")))
		for _, network := range outsideVariants {
			if backend.node.admits(t, b.peer.ns.dialer(t, network, at), 1) {
				t.Errorf("the %s backend admits a denied pod's %s", place, network)
			}
		}
	}
}
