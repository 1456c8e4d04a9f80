package datapath_test

import (
	"fmt"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/datapath"
	"causeway/identity"
	tunnelhost "causeway/tunnel/host"
)

// ordinaryCluster has pod CIDRs in a mesh with the option numbered. The pods of
// all others are in the underlay's subnet, as in a VPC.
const ordinaryCluster identity.ClusterID = 9

func (o options) subnet() netip.Prefix {
	if o.underlay6 {
		return netip.MustParsePrefix("fd00:29::/64")
	}
	return netip.MustParsePrefix("172.29.0.0/16")
}

// inSubnet returns an address that no node has.
func (o options) inSubnet(number byte) netip.Addr { return inRange(o.subnet(), number) }

// rangesOf returns the real and the alias pod range of another node's cluster.
func (n *node) rangesOf(other *node) identity.Aliases {
	id := other.row.ClusterID
	a := identity.Alias{Real: n.mesh.options.subnet()}
	if !other.row.Numbered() {
		a.Real = netip.PrefixFrom(other.row.PodCIDRs[0].Addr(), a.Real.Bits()).Masked()
	}
	switch {
	case id == n.row.ClusterID, n.mesh.options.handover:
		a.Local = a.Real
	case a.Real.Addr().Is6():
		a.Local = netip.MustParsePrefix(fmt.Sprintf("fdca:0:0:%x::/64", int(id)))
	default:
		a.Local = netip.MustParsePrefix(fmt.Sprintf("100.%d.0.0/16", 64+int(id)))
	}
	return identity.Aliases{a}
}

func (n *node) numberedTunnelTo(other *node) identity.Tunnel {
	r := other.row
	peer := other.row.ClusterID != n.row.ClusterID
	row := identity.Tunnel{
		Cluster: r.Cluster, ClusterID: r.ClusterID, Node: r.Name, Mode: identity.TunnelPlain, Address: r.Address,
		MTU:    n.mesh.options.podMTU(),
		Number: r.Number, Families: r.Families, AddressAliased: peer, Unrouted: !peer,
	}
	if r.Numbered() {
		row.Ranges = n.rangesOf(other)
	} else {
		row.PodCIDRs, row.RealPodCIDRs = n.rangesOf(other).LocalRanges(r.PodCIDRs), r.PodCIDRs
	}
	return row
}

// learnNumbered is learn for such a mesh, whose nodes filter strictly by reverse path.
func (n *node) learnNumbered() {
	t := n.mesh.t
	n.ns.do(t, func() {
		sysctl(t, "net/ipv4/conf/all/rp_filter", "1")
		sysctl(t, "net/ipv6/conf/all/forwarding", "1")
		local, err := tunnelhost.NewLocalAddresses(n.row.Address, n.row.PodSides())
		must(t, err)
		must(t, local.Close())
		if n.row.Numbered() {
			must(t, tunnelhost.PrepareForProxies(n.device, n.row.HasIPv6()))
		}
	})
	var blackholes []netip.Prefix
	for _, other := range n.mesh.nodes {
		if other == n {
			continue
		}
		way := n.numberedTunnelTo(other)
		row := other.address()
		must(t, n.dp.Tunnels().Update(t.Context(), way))
		must(t, n.routes.Update(t.Context(), way))
		if way.AddressAliased {
			row.Prefix, blackholes = way.AddressAliases()[0].Local, append(blackholes, n.rangesOf(other)[0].Local)
		}
		must(t, n.dp.Addresses().Update(t.Context(), row))
		row.Prefix = way.Routed()[0]
		row.Identity = identity.Unknown
		must(t, n.dp.Addresses().Update(t.Context(), row))
	}
	if !n.mesh.options.handover {
		must(t, n.dp.SetBlackholes(blackholes))
	}
}

// startPod connects a pod by a routed veth, and makes the cluster's other nodes
// route to it as a VPC would. No other node's datapath knows it yet.
func (n *node) startPod(address netip.Addr, local uint16) *pod {
	t := n.mesh.t
	t.Helper()
	p := &pod{node: n, ns: newNamespace(t), row: identity.Endpoint{
		Namespace: "default", Name: fmt.Sprintf("pod%d", len(n.pods)), Address: address,
		Identity: identity.Compose(n.row.ClusterID, local),
		HostLink: fmt.Sprintf("eni%d", len(n.pods)), MTU: underlayMTU,
	}}
	n.pods, p.row.NetNS = append(n.pods, p), p.ns.path()
	n.ns.do(t, func() {
		var err error
		p.link, err = datapath.CreatePodLink(datapath.PodLinkConfig{
			NetNS: p.ns.path(), HostLink: p.row.HostLink, Address: address, MTU: p.row.MTU,
		})
		must(t, err)
		p.row.IfIndex = p.link.IfIndex
		p.row.MAC = p.link.MAC
		p.row.HostMAC = p.link.HostMAC
		must(t, n.dp.Endpoints().Update(t.Context(), p.row))
	})
	p.siblingRoutes(netlink.RouteReplace)
	return p
}

func (p *pod) siblingRoutes(change func(*netlink.Route) error) {
	t := p.node.mesh.t
	for _, n := range p.node.mesh.nodes {
		if n != p.node && (n.row.ClusterID == p.node.row.ClusterID || n.mesh.options.handover) {
			n.ns.do(t, func() {
				must(t, change(&netlink.Route{Dst: host(p.addr()), Gw: p.node.row.Address.AsSlice()}))
			})
		}
	}
}

// stop removes the pod without notifying other nodes.
func (p *pod) stop() {
	t := p.node.mesh.t
	p.node.ns.do(t, func() {
		must(t, p.node.dp.Endpoints().Delete(t.Context(), p.row))
		must(t, netlink.LinkDel(&netlink.Veth{Index: p.row.IfIndex}))
	})
	p.siblingRoutes(netlink.RouteDel)
}

// rowAt returns the pod's address row on a node.
func (p *pod) rowAt(n *node) identity.Address {
	row := p.address()
	row.Prefix = netip.PrefixFrom(n.rangesOf(p.node).Local(p.addr()), p.addr().BitLen())
	return row
}

// publish programs the pod on all nodes.
func (p *pod) publish() *pod {
	t := p.node.mesh.t
	for _, n := range p.node.mesh.nodes {
		must(t, n.dp.Addresses().Update(t.Context(), p.rowAt(n)))
	}
	return p
}

// at returns a pod's address and port as the node's cluster sees it.
func (n *node) at(p *pod, port uint16) netip.AddrPort {
	return netip.AddrPortFrom(p.rowAt(n).Prefix.Addr(), port)
}

// openMoves starts the part of the node's agent that holds leases.
func (n *node) openMoves() (moves *datapath.Moves) {
	t := n.mesh.t
	n.ns.do(t, func() {
		var err error
		moves, err = n.dp.OpenMoves()
		must(t, err)
	})
	if moves == nil {
		t.FailNow()
	}
	t.Cleanup(func() { must(t, moves.Close()) })
	for _, other := range n.mesh.nodes {
		must(t, moves.Lease(other.row.ClusterID, time.Hour))
	}
	return moves
}

// eachNumbered runs a test in a numbered mesh of each family.
func eachNumbered(t *testing.T, test func(t *testing.T, m *mesh), clusters ...identity.ClusterID) {
	eachFamily(t, func(t *testing.T, opts options) {
		opts.numbered = true
		test(t, newMesh(t, opts, clusters...))
	})
}
