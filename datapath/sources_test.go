package datapath_test

import (
	"net/netip"
	"testing"

	"causeway/datapath"
	"causeway/internal/l4"
	"causeway/lb"
)

// restrict allows only clients in the ranges to use the shop at an address.
func (n *node) restrict(at netip.AddrPort, ranges ...netip.Prefix) {
	t := n.mesh.t
	t.Helper()
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		f := n.outsideFrontend(at, protocol, false)
		f.Sources = lb.NewSources(ranges)
		must(t, n.dp.Frontends().Update(t.Context(), f))
	}
}

// An external client outside a service's source ranges gets no response. Other
// clients and pods do.
func TestSourceRanges(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, here, there := newOutsideShop(t, opts)
		within := netip.MustParsePrefix("172.29.0.0/16")
		beside := netip.MustParsePrefix("172.30.0.0/16")
		other := netip.MustParsePrefix("::/0")
		if n.row.Address.Is6() {
			within = netip.MustParsePrefix("fd00:29::/32")
			beside = netip.MustParsePrefix("fd00:30::/32")
			other = netip.MustParsePrefix("0.0.0.0/0")
		}
		if !within.Contains(client.addr) {
			t.Fatalf("the client %s is not in %s", client.addr, within)
		}
		refused := func(why string) {
			t.Helper()
			n.dropsSYN(t, why, client.ns, n.nodePort(), datapath.DropSource)
		}
		answered := func(why string) {
			t.Helper()
			for _, network := range outsideVariants {
				if by := client.askMany(t, network, n.nodePort(), 20); by[here.addr()]+by[there.addr()] != 20 {
					t.Errorf("%s, %s: answered by %v", why, network, by)
				}
			}
		}
		_, conn := client.ask(t, "tcp", n.nodePort())
		defer conn.Close()

		n.restrict(n.nodePort(), beside)
		refused("in no range")
		exchange(t, conn, 1<<20) // An established connection continues.
		n.restrict(n.nodePort(), beside, within)
		answered("in one of two")
		n.restrict(n.nodePort(), netip.PrefixFrom(client.addr, client.addr.BitLen()))
		answered("alone in its range")
		n.restrict(n.nodePort(), other)
		refused("the ranges are of the other family")
		n.restrict(n.nodePort())
		refused("no range at all")

		pod := n.mesh.nodes[1].addPod(310)
		inside := externalHost{ns: pod.ns, addr: pod.addr()}
		if got, conn := inside.ask(t, "tcp", n.nodePort()); got.by != here.addr() && got.by != there.addr() {
			t.Errorf("a pod is answered by %s", got.by)
		} else {
			conn.Close()
		}
		n.openOutside(n.nodePort(), false, here, there)
		answered("for everybody again")
	})
}
