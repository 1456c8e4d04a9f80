package datapath_test

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"testing"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

var everywhere = datapath.PolicyScope{Enforced: [2]bool{true, true}}

// isolate limits a subject to one kind of peer. Of the pods, only friend matches.
func (n *node) isolate(subject identity.Endpoint, scope datapath.PolicyScope, kind policy.Kind, friend *pod) {
	t := n.mesh.t
	peers := []policy.Peer{{Kind: kind}}
	spec := policy.Spec{
		Isolates: [2]bool{true, true},
		Rules:    []policy.Rule{{Direction: policy.Egress, Peers: peers}, {Direction: policy.Ingress, Peers: peers}},
	}
	set := policy.Compile([]*policy.Policy{{Tier: policy.Network, Specs: []policy.Spec{spec}}},
		&policy.End{Kind: policy.Pod}, nil)
	kernel := n.dp.Policies()
	n.ns.do(t, func() {
		must(t, kernel.Open())
		must(t, kernel.PutSet(set))
		for number, kind := range map[identity.Number]policy.Kind{
			friend.row.Identity: policy.Pod, identity.World: policy.World,
		} {
			must(t, kernel.PutIdentity(number, policy.NewIndex(set.Peers).Of(&policy.End{Kind: kind}), nil))
		}
		must(t, kernel.Move(datapath.Subject{Endpoint: subject, Set: set.ID, Scope: scope}))
		must(t, kernel.Attach(subject.IfIndex))
	})
}

func TestChainedPolicy(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		opts.chained = true
		opts.outside = true
		m := newMesh(t, opts, 1)
		n := m.nodes[0]
		vault := n.addChainedPod(300)
		friend := n.addChainedPod(301)
		foe := n.addChainedPod(302)
		m.learnRanges()
		vault.row.NetNS = vault.ns.path()
		at := func(p *pod) netip.AddrPort { return netip.AddrPortFrom(p.addr(), 7080) }
		for _, p := range n.pods {
			p.ns.do(t, func() { serveEcho(t, at(p)) })
		}
		denied := func(what string, from *pod, to netip.AddrPort) {
			t.Helper()
			if from.ns.connects(t, to) {
				t.Errorf("%s: %s is reachable", what, to)
			}
		}

		n.isolate(vault.row, everywhere, policy.Pod, friend)
		vault.ns.reach(t, at(friend))
		friend.ns.reach(t, at(vault))
		n.ns.reach(t, at(vault))
		denied("egress", vault, at(foe))
		denied("ingress", foe, at(vault))

		frontend := shopFrontend(l4.TCP, lb.AffinityNone)
		frontend.Address = n.shop().Addr()
		frontend.PolicyOnly = true
		must(t, n.dp.Frontends().Update(t.Context(), frontend))
		must(t, n.dp.Targets().Update(t.Context(), n.shopTarget(friend, l4.TCP)))
		n.join()
		conn, err := vault.ns.dial(t, "tcp", n.shop())
		must(t, err)
		conn.Close()
		denied("a cluster IP without kube-proxy or a policy", foe, n.shop())

		for name, c := range map[string]struct {
			from   *pod
			packet packet
		}{
			"a foreign source address": {vault, packet{src: outsider(vault.addr()), dst: foe.addr()}},
			"another pod's address":    {foe, packet{src: friend.addr(), dst: vault.addr()}},
			"a VLAN tag":               {vault, packet{src: vault.addr(), dst: foe.addr(), etherType: 0x8100}},
		} {
			c.packet.srcMAC = c.from.row.MAC
			c.packet.dstMAC = c.from.row.HostMAC
			if verdict, _ := n.run(n.dp.ChainedProgram(), c.packet.bytes(),
				skBuff{Ifindex: uint32(c.from.row.IfIndex)}); verdict != verdictDrop {
				t.Errorf("%s evades the policy", name)
			}
		}

		n.isolate(vault.row, datapath.PolicyScope{Enforced: [2]bool{policy.Egress: true}}, policy.Pod, friend)
		foe.ns.reach(t, at(vault))
		n.isolate(vault.row, datapath.PolicyScope{}, policy.Pod, friend)
		vault.ns.reach(t, at(foe))

		n.isolate(identity.Endpoint{IfIndex: datapath.NodeLink, Identity: identity.Host}, everywhere,
			policy.Pod, friend)
		gateway := netip.AddrPortFrom(n.row.PodSides()[0], 7080)
		n.ns.do(t, func() { serveEcho(t, gateway) })
		friend.ns.reach(t, gateway)
		denied("node firewall", foe, gateway)
	})
}

// kube-proxy may send an untranslated packet to any backend.
func TestChainedPolicyOnClusterIP(t *testing.T) {
	n := newMesh(t, options{chained: true}, 1).nodes[0]
	vault := n.addChainedPod(300)
	friend := n.addChainedPod(301)
	foe := n.addChainedPod(302)
	vault.row.NetNS = vault.ns.path()
	n.isolate(vault.row, everywhere, policy.Pod, friend)
	// A new connection would be translated. This is an ACK of an older one.
	ack := packet{
		srcMAC: vault.row.MAC, dstMAC: vault.row.HostMAC, src: vault.addr(), dst: n.shop().Addr(),
		protocol: 6, dstPort: n.shop().Port(), payload: []byte{0, 0, 0, 1, 5 << 4, 0x10, 1, 0, 0, 0, 0, 0},
	}
	for i, backend := range []*pod{friend, foe} {
		n.openShop(lb.AffinityNone, backend)
		ack.srcPort = uint16(40000 + i)
		n.run(n.dp.ChainedProgram(), ack.bytes(), skBuff{Ifindex: uint32(vault.row.IfIndex)})
		if denied, err := n.dp.Policies().View().Denials(); err != nil || len(denied) != i {
			t.Errorf("with %d forbidden backends, denials are %+v, %v", i, denied, err)
		}
	}
}

func TestSecondaryNodeAddressIsNotWorld(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		n := newMesh(t, opts, 1).nodes[0]
		client := n.addPod(300)
		n.isolate(client.row, datapath.PolicyScope{}, policy.World, client)
		p := packet{
			srcMAC: client.row.MAC, dstMAC: client.row.HostMAC, src: client.addr(), dst: outsider(client.addr()),
		}
		for _, nodes := range []map[netip.Addr]identity.Number{{p.dst: identity.RemoteNode}, nil} {
			must(t, n.dp.Policies().PutNodeAddresses(nodes))
			verdict, _ := n.run(n.dp.PodProgram(), p.bytes(), skBuff{Ifindex: uint32(client.row.IfIndex)})
			if (verdict == verdictDrop) != (nodes != nil) {
				t.Errorf("with node addresses %v the verdict is %d", nodes, int32(verdict))
			}
		}
	})
}

// A pod that runs before its agent loses no packet while it is being connected.
func TestConnectingARunningPod(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{chained: true}, 1)
	n := m.nodes[0]
	running := n.addChainedPod(300)
	friend := n.addChainedPod(301)
	m.learnRanges()
	n.isolate(friend.row, datapath.PolicyScope{}, policy.Pod, running)

	row := running.row
	row.Address = n.inRange(77)
	row.Address6 = netip.Addr{}
	dropped := func() bool {
		sent := packet{src: row.Address, dst: friend.addr(), srcMAC: row.MAC, dstMAC: row.HostMAC}
		verdict, _ := n.run(n.dp.ChainedProgram(), sent.bytes(), skBuff{Ifindex: uint32(row.IfIndex)})
		return verdict == verdictDrop
	}

	var outcome error
	n.dp.Endpoints().AfterAttach(func() error {
		if dropped() {
			t.Error("the pod's program drops its packets as soon as it is attached")
		}
		return outcome
	})
	for _, outcome = range []error{errors.New("attaching has failed"), nil} {
		n.ns.do(t, func() {
			if err := n.dp.Endpoints().Update(t.Context(), row); !errors.Is(err, outcome) {
				t.Errorf("got %v, want %v", err, outcome)
			}
		})
		if dropped() != (outcome != nil) {
			t.Errorf("after the outcome %v, the address is connected: %t", outcome, !dropped())
		}
	}
}

// A pod that has started before its agent keeps only the connections that its policies allow.
func TestFirstPolicyEndsDeniedConnections(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{chained: true}, 1)
	n := m.nodes[0]
	early := n.addChainedPod(300)
	friend := n.addChainedPod(301)
	foe := n.addChainedPod(302)
	m.learnRanges()
	early.row.NetNS = early.ns.path()
	for _, p := range n.pods {
		p.ns.do(t, func() { serveEcho(t, netip.AddrPortFrom(p.addr(), 7080)) })
	}
	open := func(from, to *pod) net.Conn {
		conn, err := from.ns.dial(t, "tcp", netip.AddrPortFrom(to.addr(), 7080))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		exchange(t, conn, 100)
		return conn
	}
	allowed := []net.Conn{open(early, friend), open(friend, early)}
	denied := map[policy.Direction]net.Conn{policy.Egress: open(early, foe), policy.Ingress: open(foe, early)}

	n.isolate(early.row, everywhere, policy.Pod, friend)
	for _, conn := range allowed {
		exchange(t, conn, 100)
	}
	for d, conn := range denied {
		_, err := conn.Write([]byte("late"))
		must(t, err)
		testenv.Eventually(t, "the open connection is denied at "+d.String(), func() bool {
			all, _ := n.dp.Policies().View().Denials()
			return slices.ContainsFunc(all, func(s policy.Seen) bool { return s.Direction == d && s.Peer == foe.addr() })
		})
	}
}

// With a policy that only Causeway reads, it evaluates the traffic that the plugin sees too.
func TestPluginPolicyDeniesOnlyCarriedTraffic(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{chained: true}, 1, 2)
	n := m.nodes[0]
	peer := m.nodes[1]
	guarded := n.addChainedPod(300)
	local := n.addChainedPod(301)
	remote := peer.addChainedPod(300)
	m.learnRanges()
	guarded.row.NetNS = guarded.ns.path()
	at := func(p *pod) netip.AddrPort { return netip.AddrPortFrom(p.addr(), 7080) }
	for _, p := range []*pod{guarded, local, remote} {
		p.ns.do(t, func() { serveEcho(t, at(p)) })
	}

	ports := []policy.Port{{Protocol: policy.TCP, First: 7081, Last: 7081}, {Protocol: policy.UDP, First: 7081, Last: 7081}}
	set := policy.Compile([]*policy.Policy{
		{
			Ref: policy.Ref{Kind: "NetworkPolicy.crd.projectcalico.org"}, Tier: policy.Baseline,
			Specs: []policy.Spec{{Isolates: [2]bool{true, true}}},
		},
		{Ref: policy.Ref{Kind: policy.KindCilium}, Tier: policy.Network, Specs: []policy.Spec{{Rules: []policy.Rule{
			{Direction: policy.Egress, Peers: []policy.Peer{{Any: true}}, Ports: ports},
			{Direction: policy.Ingress, Peers: []policy.Peer{{Any: true}}, Ports: ports},
		}}}},
	}, &policy.End{Kind: policy.Pod}, nil)
	kernel := n.dp.Policies()
	n.ns.do(t, func() {
		must(t, kernel.Open())
		must(t, kernel.PutSet(set))
		must(t, kernel.Move(datapath.Subject{Endpoint: guarded.row, Set: set.ID, Scope: everywhere}))
		must(t, kernel.Attach(guarded.row.IfIndex))
	})

	admitted := netip.AddrPortFrom(guarded.addr(), 7081)
	guarded.ns.do(t, func() { serveEcho(t, admitted) })
	remote.ns.reach(t, admitted)
	peer.ns.reach(t, admitted)
	local.ns.reach(t, at(guarded))
	guarded.ns.reach(t, at(local))
	n.dropsSYN(t, "a peer's pod", remote.ns, at(guarded), datapath.DropPolicy)
	n.dropsSYN(t, "a peer's node", peer.ns, at(guarded), datapath.DropPolicy)
	n.dropsSYN(t, "to a peer's pod", guarded.ns, at(remote), datapath.DropPolicy)
	n.dropsSYN(t, "to a peer's node", guarded.ns, netip.AddrPortFrom(peer.row.Address, 7080), datapath.DropPolicy)
}
