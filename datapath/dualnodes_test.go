package datapath_test

import (
	"net/netip"
	"slices"
	"testing"

	"causeway/identity"
	"causeway/internal/dev/testenv"
)

// ofFamily returns the address in all that has the same family as another.
func ofFamily(all []netip.Addr, as netip.Addr) netip.Addr {
	return all[slices.IndexFunc(all, func(a netip.Addr) bool { return a.Is4() == as.Is4() })]
}

// A dual-stack node is reachable at both addresses, by other nodes' pods and by
// external clients of another node. Its own processes reach pods from both.
func TestNodesWithBothFamilies(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	for name, opts := range map[string]options{
		"underlay of IPv4": {ranges: []int{4, 6}},
		"underlay of IPv6": {underlay6: true, ranges: []int{4, 6}},
	} {
		t.Run(name, func(t *testing.T) {
			opts.dual = true
			m := newOutsideMesh(t, opts, 1, 1)
			m.learnRanges()
			n := m.nodes[0]
			far := m.nodes[1]
			at := func(n *node) netip.AddrPort { return netip.AddrPortFrom(n.row.OtherAddress, 7080) }
			for _, served := range m.nodes {
				served.ns.do(t, func() { serveIdentifyOn(t, at(served)) })
			}
			near := n.addPod(300)
			inside := externalHost{ns: near.ns, addr: ofFamily(near.row.Addresses(), at(n).Addr())}
			outside := options{underlay6: !opts.underlay6}
			client := newClient(t, m)
			client.addr = outside.underlayAddress(9, 9)
			backend := far.addPod(300)
			backend.row.Address = ofFamily(backend.row.Addresses(), at(n).Addr())
			backend.serveIdentify()
			var old *pod
			nodePort := netip.AddrPortFrom(n.row.OtherAddress, nodePort)
			for _, c := range []struct {
				what     string
				from     externalHost
				to       netip.AddrPort
				by, seen netip.Addr
				backend  netip.Addr
			}{
				{what: "a pod asks its node", from: inside, to: at(n), by: at(n).Addr(), seen: inside.addr},
				{what: "a pod asks another node", from: inside, to: at(far), by: at(far).Addr(), seen: inside.addr},
				{what: "a node asks another's pod", from: externalHost{ns: n.ns}, to: netip.AddrPortFrom(backend.addr(), 7080), by: backend.addr(), seen: at(n).Addr()},
				{what: "a client outside is served by the node itself", from: client, to: nodePort, backend: at(n).Addr(), by: at(n).Addr(), seen: client.addr},
				{what: "a client outside is served by another node itself", from: client, to: nodePort, backend: at(far).Addr(), by: at(far).Addr(), seen: ofFamily(n.row.PodSides(), at(n).Addr())},
			} {
				if c.backend.IsValid() {
					owner := n
					if c.backend == at(far).Addr() {
						owner = far
					}
					target := &pod{node: owner, row: identity.Endpoint{Address: c.backend}}
					n.openOutside(nodePort, false, target)
					if old != nil {
						n.deleteOutsideTarget(old)
					}
					old = target
				}
				for _, network := range outsideVariants {
					got, conn := c.from.ask(t, network, c.to)
					if got.by != c.by || got.from.Addr() != c.seen {
						t.Errorf("%s, %s: answered by %s, which saw %s; want %s and %s",
							c.what, network, got.by, got.from.Addr(), c.by, c.seen)
					}
					if network == "tcp" {
						exchange(t, conn, 1<<20)
					}
					conn.Close()
				}
			}
			if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
				t.Errorf("packets were dropped: %v", unwanted)
			}
		})
	}
}
