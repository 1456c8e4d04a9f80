package datapath_test

import (
	"errors"
	"net/netip"
	"testing"

	"causeway/identity"
	tunnelhost "causeway/tunnel/host"
)

// masqueradePeers adds netfilter's part of the masquerading, as the agent does.
func (n *node) masqueradePeers() {
	t := n.mesh.t
	cfg := tunnelhost.FirewallConfig{VXLANPort: 4789, PeerClients: &tunnelhost.PeerClientRules{Node: n.row.Address}}
	if n.config.Chained {
		cfg.Chained = &tunnelhost.ChainedRules{Node: n.row.Address}
	}
	n.ns.do(t, func() {
		rules, err := tunnelhost.NewFirewall(cfg)
		must(t, err)
		must(t, errors.Join(rules.Ensure(), rules.Close()))
	})
}

// wantSource checks the client IP that a server sees, with TCP and UDP.
func (p *pod) wantSource(t *testing.T, what string, to netip.AddrPort, want netip.Addr) {
	t.Helper()
	for _, network := range outsideVariants {
		seen, conn := externalHost{ns: p.ns}.ask(t, network, to)
		if seen.from.Addr() != want {
			t.Errorf("%s sees the %s client %s, want %s", what, network, seen.from, want)
		}
		if network == "tcp" {
			exchange(t, conn, 1<<20)
		}
		conn.Close()
	}
}

func TestPeersPodsHaveTheirNodesIP(t *testing.T) {
	t.Parallel()
	bothFamilies(t, func(t *testing.T, opts options) {
		opts.outside = true
		m := newPodsMesh(t, opts, 1, 1, 2)
		east := m.nodes[0]
		west := m.nodes[2]
		server := east.addPod(300).serveIdentify()
		neighbor := m.nodes[1].addPod(300)
		client := west.addPod(300)
		east.openOutside(east.nodePort(), false, server)
		east.masqueradePeers()

		client.wantSource(t, "a node port's backend", east.nodePort(), west.row.Address)
		client.wantSource(t, "a pod at its own IP", netip.AddrPortFrom(server.addr(), 7080), client.addr())
		neighbor.wantSource(t, "a node port's backend", east.nodePort(), neighbor.addr())

		// netfilter learns the client's node from a MAC, which has no room for IPv6.
		if east.row.Address.Is4() {
			onHost := netip.AddrPortFrom(east.row.Address, 7080)
			east.ns.do(t, func() { serveIdentifyOn(t, onHost) })
			must(t, east.dp.Scopes().SetOpenPorts(exportSet(exportPort(onHost.Port())...), true))
			client.wantSource(t, "a shared server on the host", onHost, west.row.Address)
			neighbor.wantSource(t, "a server on the host", onHost, neighbor.addr())

			hostBackend := &pod{node: east, row: identity.Endpoint{Address: east.row.Address}}
			east.deleteOutsideTarget(server)
			east.openOutside(east.nodePort(), false, hostBackend)
			client.wantSource(t, "a host-network backend", east.nodePort(), west.row.Address)
		}
	})
}

func TestPeersPodsHaveTheirNodesIPOfEitherFamily(t *testing.T) {
	t.Parallel()
	m := newPodsMesh(t, options{outside: true, dual: true, ranges: []int{4, 6}}, 1, 2)
	east := m.nodes[0]
	west := m.nodes[1]
	client := west.addPod(300)
	server := east.addPod(300)
	server.row.Address = server.row.Address6
	server.serveIdentify()
	port := netip.AddrPortFrom(east.row.OtherAddress, nodePort)
	east.openOutside(port, false, server)

	client.wantSource(t, "a node port's backend", port, west.row.OtherAddress)

	other := west.address()
	other.Prefix = single(west.row.OtherAddress)
	must(t, east.dp.Addresses().Delete(t.Context(), other))
	client.wantSource(t, "without the node's second address, the backend", port, client.row.Address6)
}
