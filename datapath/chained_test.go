package datapath_test

import (
	"context"
	"fmt"
	"net/netip"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
)

// addChainedPod connects a pod as the CNI bridge plugin does: to a bridge that
// has the gateway addresses, with the underlay's MTU.
func (n *node) addChainedPod(local uint16) *pod {
	t := n.mesh.t
	t.Helper()
	p := &pod{node: n, ns: newNamespace(t)}
	number := byte(2 + len(n.pods))
	p.row = identity.Endpoint{
		Namespace: "default", Name: fmt.Sprintf("pod%d", len(n.pods)), Address: n.inRange(number),
		Identity: identity.Compose(n.row.ClusterID, local), Interface: "eth0", Chained: true,
	}
	if len(n.row.PodCIDRs) > 1 {
		p.row.Address6 = inRange(n.row.PodCIDRs[1], number)
	}
	n.pods = append(n.pods, p)
	host := fmt.Sprintf("veth%d", len(n.pods))
	n.ns.do(t, func() {
		bridge, err := netlink.LinkByName("pods")
		if err != nil {
			must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs("pods")}))
			bridge, err = netlink.LinkByName("pods")
			must(t, err)
			sysctl(t, "net/ipv6/conf/pods/disable_ipv6", "0")
			for i, r := range n.row.PodCIDRs {
				must(t, netlink.AddrAdd(bridge, &netlink.Addr{
					IPNet: ipNet(netip.PrefixFrom(n.row.PodSides()[i], r.Bits())), Flags: unix.IFA_F_NODAD,
				}))
			}
			up(t, "pods")
		}
		must(t, netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: attrs(host), PeerName: "eth0", PeerNamespace: netlink.NsFd(int(p.ns.handle)),
		}))
		port, err := netlink.LinkByName(host)
		must(t, err)
		must(t, netlink.LinkSetMaster(port, bridge))
		up(t, host)
	})
	p.ns.do(t, func() {
		up(t, "lo")
		up(t, "eth0")
		sysctl(t, "net/ipv6/conf/eth0/disable_ipv6", "0")
		eth0, err := netlink.LinkByName("eth0")
		must(t, err)
		for i, a := range p.row.Addresses() {
			must(t, netlink.AddrAdd(eth0, &netlink.Addr{
				IPNet: ipNet(netip.PrefixFrom(a, n.row.PodCIDRs[i].Bits())), Flags: unix.IFA_F_NODAD,
			}))
			must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: eth0.Attrs().Index, Gw: n.row.PodSides()[i].AsSlice()}))
		}
	})
	awaitReady(t, p.ns, n.ns)
	n.ns.do(t, func() {
		var err error
		p.link, err = datapath.FindChainedLink(p.ns.path(), "eth0")
		must(t, err)
		if p.link.Name != host || p.link.MTU != underlayMTU {
			t.Errorf("the pod's link is %+v, want %s", p.link, host)
		}
		p.row.IfIndex = p.link.IfIndex
		p.row.MAC = p.link.MAC
		p.row.HostMAC = p.link.HostMAC
		p.row.HostLink = p.link.Name
		must(t, n.dp.Endpoints().Update(context.Background(), p.row))
	})
	for _, other := range n.mesh.nodes {
		p.publishTo(other)
	}
	return p
}

// Pods behind a bridge reach another cluster's pods through the tunnel with
// packets of any size, and reach each other and the node without it.
func TestChainedPods(t *testing.T) {
	t.Parallel()
	eachAttachment(t, func(t *testing.T, opts options) {
		opts.chained = true
		opts.ranges = []int{4, 6}
		m := newMesh(t, opts, 1, 2)
		east := m.nodes[0]
		west := m.nodes[1]
		client := east.addChainedPod(300)
		neighbour := east.addChainedPod(301)
		remote := west.addChainedPod(300)
		for _, to := range []*pod{neighbour, remote} {
			for _, a := range to.row.Addresses() {
				at := netip.AddrPortFrom(a, 7000)
				to.ns.do(t, func() { serveEcho(t, at) })
				for network, size := range map[string]int{"tcp": 1 << 20, "udp": 1000} {
					conn, err := client.ns.dial(t, network, at)
					if err != nil {
						t.Fatalf("%s to %s: %v", network, at, err)
					}
					exchange(t, conn, size)
					conn.Close()
				}
			}
		}
		conn, err := east.ns.dial(t, "tcp", netip.AddrPortFrom(neighbour.addr(), 7000))
		if err != nil {
			t.Fatalf("the node to its pod: %v", err)
		}
		conn.Close()
		must(t, east.dp.Endpoints().Delete(t.Context(), client.row))
		east.ns.do(t, func() {
			if link, there, err := datapath.ChainedLinkExists(client.link.Name); !there || err != nil ||
				link.IfIndex != client.link.IfIndex {
				t.Errorf("after the endpoint is gone its link is %+v, %v, %v", link, there, err)
			}
		})
		if conn, err = client.ns.dial(t, "tcp", netip.AddrPortFrom(neighbour.addr(), 7000)); err != nil {
			t.Fatalf("after the endpoint is gone, its pod to another one: %v", err)
		}
		conn.Close()
	})
}

// The program must handle only the packets to other clusters.
func TestChainedProgram(t *testing.T) {
	t.Parallel()
	bothFamilies(t, func(t *testing.T, opts options) {
		opts.chained = true
		m := newMesh(t, opts, 1, 1, 2)
		n := m.nodes[0]
		pod := n.addChainedPod(300)
		sibling := m.nodes[1].addChainedPod(300)
		remote := m.nodes[2].addChainedPod(300)
		m.learnRanges()
		good := packet{srcMAC: pod.row.MAC, dstMAC: "02:00:00:00:00:01", src: pod.addr(), dst: remote.addr()}
		with := func(change func(*packet)) packet { p := good; change(&p); return p }
		sized := func(size int) packet {
			return with(func(p *packet) { p.payload = make([]byte, size-headerLen(pod.addr())-8) })
		}
		for name, c := range map[string]struct {
			packet  packet
			verdict uint32
			drop    string
		}{
			"to another cluster":                     {good, verdictRedirect, ""},
			"one byte too big":                       {sized(m.options.podMTU() + 1), verdictRedirect, datapath.DropTooBig},
			"to another cluster, in another's name":  {with(func(p *packet) { p.src = n.inRange(77) }), verdictDrop, datapath.DropSpoofedAddress},
			"to another cluster, with another's MAC": {with(func(p *packet) { p.srcMAC = "02:00:00:00:00:99" }), verdictDrop, datapath.DropSpoofedMAC},
			// The remote node drops it.
			"to a pod address there that nobody has": {with(func(p *packet) { p.dst = m.nodes[2].inRange(200) }), verdictRedirect, ""},
			"to another node's pod of the cluster":   {with(func(p *packet) { p.dst = sibling.addr() }), verdictPass, ""},
			"in another's name within the cluster":   {with(func(p *packet) { p.src, p.dst = n.inRange(77), sibling.addr() }), verdictPass, ""},
			"larger than the tunnel, in the cluster": {with(func(p *packet) {
				p.dst = sibling.addr()
				p.payload = make([]byte, 1440)
			}), verdictPass, ""},
			"to this node":            {with(func(p *packet) { p.dst = n.row.Address }), verdictPass, ""},
			"to the world":            {with(func(p *packet) { p.dst = outsider(p.dst) }), verdictPass, ""},
			"ARP":                     {with(func(p *packet) { p.etherType = 0x0806 }), verdictPass, ""},
			"a protocol nobody knows": {with(func(p *packet) { p.etherType = 0x88b5 }), verdictPass, ""},
		} {
			before := n.dropped()
			verdict, _ := n.run(n.dp.ChainedProgram(), c.packet.bytes(), skBuff{Ifindex: uint32(pod.row.IfIndex)})
			if c.drop != "" {
				before[c.drop]++
			}
			if after := n.dropped(); verdict != c.verdict || !sameCounts(before, after) {
				t.Errorf("%s: verdict %d and drops %v, want %d and %v",
					name, int32(verdict), after, int32(c.verdict), before)
			}
		}
	})
}
