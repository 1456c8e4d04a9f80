package datapath_test

import (
	"net"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"

	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
	"causeway/policy"
)

// routeAsPlugin routes the other nodes' pod CIDRs over the underlay, as Flannel's
// host-gw backend does.
func (m *mesh) routeAsPlugin(nodes ...*node) {
	for _, n := range nodes {
		for _, other := range nodes {
			if other == n {
				continue
			}
			n.ns.do(m.t, func() {
				// IPv6's default metric would lose to the routes into the tunnel, which these nodes have too.
				route := &netlink.Route{Dst: ipNet(other.row.PodCIDRs[0]), Gw: other.row.Address.AsSlice(), Priority: 1}
				must(m.t, netlink.RouteReplace(route))
			})
		}
	}
}

func TestChainedNodePortsAndListeners(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{chained: true, outside: true}, 1, 1, 2)
	n := m.nodes[0]
	machine := newClient(t, m)
	here := n.addAnyPod(300).serveIdentify()
	there := m.nodes[1].addAnyPod(301).serveIdentify()
	abroad := m.nodes[2].addAnyPod(301).serveIdentify()
	m.learnRanges()
	m.routeAsPlugin(n, m.nodes[1])
	open := func(port uint16, delegates bool, backend *pod) netip.AddrPort {
		n.openService(port, func(f *lb.Frontend) {
			f.Address = n.row.Address
			f.Outside = true
			f.Delegates = delegates
		}, backend.addr())
		return netip.AddrPortFrom(n.row.Address, port)
	}
	// The primary plugin may connect from the pod-side address, and its replies return its way.
	tunneled := m.nodes[1].tunnelPackets(t)
	n.ns.do(t, func() {
		d := net.Dialer{Timeout: packetTimeout, LocalAddr: &net.TCPAddr{IP: n.podSide().AsSlice()}}
		conn, err := d.Dial("tcp", netip.AddrPortFrom(there.addr(), 7080).String())
		must(t, err)
		if err == nil {
			conn.Close()
		}
	})
	if now := m.nodes[1].tunnelPackets(t); now != tunneled {
		t.Errorf("%d replies took the tunnel", now-tunneled)
	}

	// A listener on the node stands for kube-proxy.
	delegated := open(30000, true, there)
	n.ns.do(t, func() { serveIdentifyOn(t, delegated) })
	remote := open(30001, true, abroad)
	machine.wantServed(t, delegated, n.row.Address, machine.addr)
	machine.wantServed(t, remote, abroad.addr(), n.podSide())
	machine.wantServed(t, open(30002, false, here), here.addr(), machine.addr)
	machine.wantServed(t, open(30003, false, there), there.addr(), n.podSide())

	// Rules that the primary plugin enforces apply to what bypasses it.
	n.isolate(here.row, datapath.PolicyScope{}, policy.Pod, there)
	n.dropsSYN(t, "an isolated backend", machine.ns, netip.AddrPortFrom(n.row.Address, 30002), datapath.DropPolicy)

	host := identity.Endpoint{IfIndex: datapath.NodeLink, Identity: identity.Host}
	var everything datapath.PolicyScope
	everything.Enforced[policy.Ingress] = true
	n.isolate(host, everything, policy.Pod, there)
	n.dropsSYN(t, "a host firewall that denies", machine.ns, remote, datapath.DropPolicy)
	n.isolate(host, everything, policy.World, there)
	_, conn := machine.ask(t, "tcp", remote)
	conn.Close()
}

// tunnelPackets returns the number of packets that the node has sent into the tunnel.
func (n *node) tunnelPackets(t *testing.T) (sent uint64) {
	n.ns.do(t, func() {
		link, err := netlink.LinkByIndex(n.device.Index)
		must(t, err)
		if err == nil {
			sent = link.Attrs().Statistics.TxPackets
		}
	})
	return sent
}

// WireGuard between two nodes proves nothing about what the primary plugin carries.
func TestChainedAuthenticationNeedsTheTunnel(t *testing.T) {
	t.Parallel()
	for _, d := range []policy.Direction{policy.Egress, policy.Ingress} {
		t.Run(d.String(), func(t *testing.T) {
			m := newEncryptedMeshWith(t, options{chained: true}, 1, 1)
			for _, n := range m.nodes {
				n.addAnyPod(299) // Its address is a tunnel address in this mesh.
			}
			subject := m.nodes[0].addAnyPod(300)
			peer := m.nodes[1].addAnyPod(trusted)
			m.learnRanges()
			m.routeAsPlugin(m.nodes...)
			client := subject
			server := peer
			if d == policy.Ingress {
				client = peer
				server = subject
			}
			at := server.echoAt(t, 7001)
			client.ns.reach(t, at)
			subject.requireAuthentication(t, d, peer, nil)
			subject.node.dropsSYN(t, "outside the tunnel", client.ns, at, datapath.DropPolicy)
			for _, n := range m.nodes {
				must(t, n.dp.Policies().PutAuthRoles(map[identity.Number]datapath.AuthRole{
					subject.row.Identity: {Subject: true}, peer.row.Identity: {Peer: true},
				}, true))
			}
			client.ns.reach(t, at)
		})
	}
}
