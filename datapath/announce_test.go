package datapath_test

import (
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	tunnelhost "causeway/tunnel/host"
)

// announce makes the node respond for an address, or for none if it is zero.
func (n *node) announce(a netip.Addr) (all []datapath.Announcement) {
	t := n.mesh.t
	link := n.dp.Gateway().Attachment().Links[0]
	groups := map[tunnelhost.LinkAddress]bool{}
	if a.IsValid() {
		all = append(all, datapath.Announcement{Address: a, Link: link.Index, MAC: link.MAC})
	}
	if a.Is6() {
		groups[tunnelhost.LinkAddress{Address: a, Link: link.Index}] = true
	}
	n.ns.do(t, func() { must(t, errors.Join(n.dp.Gateway().Announce(all), new(tunnelhost.Solicited).Set(groups))) })
	return all
}

func (n *node) mac() string {
	return net.HardwareAddr(n.dp.Gateway().Attachment().Links[0].MAC[:]).String()
}

// neighbor returns the MAC that the client has learned for an address, or "".
func (c externalHost) neighbor(t *testing.T, a netip.Addr, forget bool) (mac string) {
	c.ns.do(t, func() {
		all, err := netlink.NeighList(0, netlink.FAMILY_ALL)
		must(t, err)
		for _, entry := range all {
			if entry.IP.Equal(a.AsSlice()) {
				mac = entry.HardwareAddr.String()
				if forget {
					must(t, netlink.NeighDel(&entry))
				}
			}
		}
	})
	return mac
}

func TestOneNodeRespondsForAnAddress(t *testing.T) {
	bothFamilies(t, func(t *testing.T, opts options) {
		t.Parallel()
		opts.clsact = opts.underlay6 // Each attachment gets one family.
		m := newOutsideMesh(t, opts, 1, 1)
		first := m.nodes[0]
		second := m.nodes[1]
		vip := m.virtualIP()
		client := newClient(t, m)
		for _, n := range m.nodes {
			n.serveGateway()
			must(t, n.dp.Gateway().Set(n.listenL7()))
		}
		client.ns.do(t, func() {
			if conn, err := net.DialTimeout("tcp", vip.String(), 200*time.Millisecond); err == nil {
				conn.Close()
				t.Error("a node responds for an address that none announces")
			}
		})
		client.neighbor(t, vip.Addr(), true)

		first.announce(vip.Addr())
		first.restart()
		seen(t, client.ns.ask(t, vip))
		if got := client.neighbor(t, vip.Addr(), false); got != first.mac() {
			t.Fatalf("the client resolved the address to %q, want the announcer's %s", got, first.mac())
		}

		first.announce(netip.Addr{})
		all := second.announce(vip.Addr())
		second.ns.do(t, func() { must(t, second.dp.Gateway().Advertise(all)) })
		testenv.Eventually(t, "the client learns the successor's MAC", func() bool {
			return client.neighbor(t, vip.Addr(), false) == second.mac()
		})

		// The first node briefly announces the address, unnoticed by the second.
		all = first.announce(vip.Addr())
		first.ns.do(t, func() { must(t, first.dp.Gateway().Advertise(all)) })
		testenv.Eventually(t, "the client follows the first node", func() bool {
			return client.neighbor(t, vip.Addr(), false) == first.mac()
		})
		first.announce(netip.Addr{})
		first.ns.do(t, func() { must(t, first.dp.Gateway().Probe(all)) })
		testenv.Eventually(t, "a probe makes the second node advertise", func() bool {
			return client.neighbor(t, vip.Addr(), false) == second.mac()
		})

		// The first node still serves traffic that is routed to it, and must
		// resolve the client without claiming the address.
		client.route(t, vip.Addr(), first.row.Address)
		client.ns.do(t, func() { sysctl(t, "net/ipv4/neigh/eth0/locktime", "0") })
		externalHost{ns: first.ns}.neighbor(t, client.addr, true)
		seen(t, client.ns.ask(t, vip))
		if got := client.neighbor(t, vip.Addr(), false); got != second.mac() {
			t.Errorf("a response from another node changed the client's entry to %q, want %s", got, second.mac())
		}
	})
}

// A plain Service's address has no local route.
func TestServiceAddressIsAnnounced(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		t.Parallel()
		m := newOutsideMesh(t, opts, 1)
		n := m.nodes[0]
		vip := m.virtualIP()
		client := newClient(t, m)
		backend := n.addPod(300).serveIdentify()
		n.openOutside(vip, false, backend)
		n.announce(vip.Addr())
		got, conn := client.ask(t, "tcp", vip)
		defer conn.Close()
		if got.by != backend.addr() || got.from.Addr() != client.addr {
			t.Errorf("%s serves %s, want %s to serve %s", got.by, got.from, backend.addr(), client.addr)
		}
		must(t, datapath.WithdrawAnnouncements(n.config.PinDir))
		if left, err := n.dp.Gateway().Announced(); err != nil || len(left) > 0 {
			t.Errorf("after an uninstall, the node announces %v, error: %v", left, err)
		}
	})
}
