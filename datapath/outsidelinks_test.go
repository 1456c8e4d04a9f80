package datapath_test

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// publicLink connects a node to a machine by a second link, eth1. The node gets
// the address near, and reaches far by a default route that applies only to
// packets from near. Its other default route leads nowhere.
func (n *node) publicLink(t *testing.T, near, far netip.Addr) externalHost {
	t.Helper()
	client := externalHost{ns: newNamespace(t), addr: far}
	bits := 24
	gateway := near.Next()
	if near.Is6() {
		bits = 64
	}
	everything := ipNet(netip.PrefixFrom(far, 0).Masked())
	address := func(link string, a netip.Addr, bits int) int {
		l, err := netlink.LinkByName(link)
		must(t, err)
		must(t, netlink.AddrAdd(l, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(a, bits)), Flags: unix.IFA_F_NODAD}))
		return l.Attrs().Index
	}
	n.ns.do(t, func() {
		must(t, netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: attrs("eth1"), PeerName: "eth0", PeerNamespace: netlink.NsFd(int(client.ns.handle)),
		}))
		up(t, "eth1")
		sysctl(t, "net/ipv4/conf/eth1/rp_filter", "1")
		must(t, netlink.RouteReplace(&netlink.Route{
			LinkIndex: n.linkIndexHere("eth0"), Dst: everything, Gw: n.mesh.nodes[1].row.Address.AsSlice(),
		}))
		must(t, netlink.RouteReplace(&netlink.Route{
			LinkIndex: address("eth1", near, bits), Dst: everything, Gw: gateway.AsSlice(), Table: 100,
		}))
		rule := netlink.NewRule()
		rule.Src = ipNet(netip.PrefixFrom(near, near.BitLen()))
		rule.Table = 100
		rule.Priority = 1000
		rule.Family = familyOf(near)
		if err := netlink.RuleAdd(rule); err != nil && !os.IsExist(err) {
			t.Fatal(err)
		}
	})
	client.ns.do(t, func() {
		up(t, "lo")
		up(t, "eth0")
		address("lo", far, far.BitLen())
		link := address("eth0", gateway, bits)
		must(t, netlink.RouteAdd(&netlink.Route{
			LinkIndex: link, Dst: everything, Gw: near.AsSlice(), Src: far.AsSlice(),
		}))
	})
	awaitReady(t, client.ns, n.ns)
	return client
}

func familyOf(a netip.Addr) int {
	if a.Is6() {
		return unix.AF_INET6
	}
	return unix.AF_INET
}

// linkIndexHere is linkIndex for a caller that is already in the node's namespace.
func (n *node) linkIndexHere(name string) int {
	l, err := netlink.LinkByName(name)
	must(n.mesh.t, err)
	return l.Attrs().Index
}

// serveLinks rescans the node's links, and returns the addresses that it serves.
func (n *node) serveLinks(t *testing.T) (addresses []netip.Addr) {
	t.Helper()
	n.ns.do(t, func() {
		var err error
		addresses, err = n.dp.ServeLinks()
		must(t, err)
	})
	return addresses
}

// A second link is added and recreated while the agent runs. Clients behind it get
// responses from any backend on that link, from the address that they dialed.
func TestNodePortOnEachLink(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachVariant(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 1)
		n := m.nodes[0]
		near := netip.MustParseAddr("198.51.100.1")
		far := netip.MustParseAddr("192.0.2.9")
		if opts.underlay6 {
			near = netip.MustParseAddr("2001:db8:1::1")
			far = netip.MustParseAddr("2001:db8:9::9")
		}
		at := netip.AddrPortFrom(near, nodePort)
		backends := []*pod{n.addPod(300).serveIdentify(), m.nodes[1].addPod(301).serveIdentify()}
		for _, node := range m.nodes {
			node.ns.do(t, func() { serveIdentifyOn(t, netip.AddrPortFrom(node.row.Address, 7080)) })
			backends = append(backends, &pod{node: node, row: identity.Endpoint{Address: node.row.Address}})
		}
		for _, life := range []string{"a new link", "the link made anew"} {
			client := n.publicLink(t, near, far)
			if got := n.serveLinks(t); !slices.Contains(got, near) || !slices.Contains(got, n.row.Address) {
				t.Fatalf("%s: the node answers at %v, want %s and %s among them", life, got, near, n.row.Address)
			}
			for _, backend := range backends {
				n.openOutside(at, false, backend)
				for _, network := range outsideVariants {
					got, conn := client.ask(t, network, at)
					if got.by != backend.addr() {
						t.Errorf("%s, %s: answered by %s, want %s", life, network, got.by, backend.addr())
					}
					if network == "tcp" {
						exchange(t, conn, 1<<20)
					}
					conn.Close()
				}
				n.deleteOutsideTarget(backend)
			}
			n.ns.do(t, func() {
				l, err := netlink.LinkByName("eth1")
				must(t, err)
				must(t, netlink.LinkDel(l))
			})
			if got := n.serveLinks(t); slices.Contains(got, near) {
				t.Errorf("%s is gone, and the node answers at %v", life, got)
			}
			left, _ := filepath.Glob(filepath.Join(n.config.PinDir, "links", "outside-*-*"))
			left = slices.DeleteFunc(left, func(pin string) bool { return strings.HasSuffix(pin, "-1") }) // the loopback's
			if len(left) != 0 {
				t.Errorf("%s is gone, and its programs are pinned: %v", life, left)
			}
		}
		if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
			t.Errorf("packets were dropped: %v", unwanted)
		}
	})
}

// A node's own processes reach node ports at its loopback address. A pod's
// loopback address is not affected.
func TestNodePortForTheNodeItself(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		n, client, local, _ := newShopOf(t, opts)
		at := netip.AddrPortFrom(netip.MustParseAddr("127.0.0.1"), nodePort)
		if opts.underlay6 {
			at = netip.AddrPortFrom(netip.IPv6Loopback(), nodePort)
		}
		n.openShop(lb.AffinityNone, local)
		for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
			f := shopFrontend(protocol, lb.AffinityNone)
			f.Address, f.Port = at.Addr(), at.Port()
			must(t, n.dp.Frontends().Update(t.Context(), f))
		}
		for _, network := range outsideVariants {
			conn, err := n.ns.dial(t, network, at)
			if err != nil {
				t.Fatal(err)
			}
			conn.Write([]byte("?"))
			who := make([]byte, 64)
			if length, err := conn.Read(who); string(who[:length]) != local.addr().String() {
				t.Errorf("%s: a process of the node is answered by %q, want %s: %v",
					network, who[:length], local.addr(), err)
			}
			conn.Close()
		}
		if _, err := client.ns.dial(t, "tcp", at); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("a pod that asks itself hears %v, want %v", err, unix.ECONNREFUSED)
		}
	})
}
