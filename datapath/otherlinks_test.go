package datapath_test

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/policy"
	tunnelhost "causeway/tunnel/host"
)

// subnetEnds returns the first address of the nth test subnet, and another.
func (o options) subnetEnds(n byte) (near, far netip.Addr) {
	if o.underlay6 {
		near = netip.AddrFrom16([16]byte{0x20, 1, 0x0d, 0xb8, 0, n, 15: 1})
	} else {
		near = netip.AddrFrom4([4]byte{198, 18, n, 1})
	}
	return near, near.Next()
}

// bridgedMachine puts a machine behind a new bridge, with the node as its gateway.
func (n *node) bridgedMachine(t *testing.T, name string, near, far netip.Addr) externalHost {
	t.Helper()
	machine := externalHost{ns: newNamespace(t), addr: far}
	assign := func(name string, a netip.Addr) {
		link, err := netlink.LinkByName(name)
		must(t, err)
		must(t, netlink.AddrAdd(link, &netlink.Addr{IPNet: ipNet(netip.PrefixFrom(a, a.BitLen()-8)), Flags: unix.IFA_F_NODAD}))
		up(t, name)
	}

	n.ns.do(t, func() {
		must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs(name)}))
		port := attrs("v" + name)
		port.MasterIndex = n.linkIndexHere(name)
		must(t, netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: port, PeerName: "eth0", PeerNamespace: netlink.NsFd(int(machine.ns.handle)),
		}))
		up(t, port.Name)
		assign(name, near)
	})
	machine.ns.do(t, func() {
		up(t, "lo")
		assign("eth0", far)
		must(t, netlink.RouteAdd(&netlink.Route{Gw: near.AsSlice()}))
	})
	awaitReady(t, machine.ns, n.ns)
	return machine
}

// wantExchange expects a large transfer with the server at an address.
func (h externalHost) wantExchange(t *testing.T, to netip.AddrPort) {
	t.Helper()
	_, conn := h.ask(t, "tcp", to)
	exchange(t, conn, 1<<18)
	conn.Close()
}

func TestHostPolicyCoversEveryInterface(t *testing.T) {
	t.Parallel()
	testHostPolicyCoversEveryInterface(t, options{})
}

func TestHostPolicyCoversEveryInterfaceInEachVariant(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachVariant(t, testHostPolicyCoversEveryInterface)
}

func testHostPolicyCoversEveryInterface(t *testing.T, opts options) {
	n := newOutsideMesh(t, opts, 1).nodes[0]
	friend := n.addPod(300)
	self := externalHost{ns: n.ns}
	host := identity.Endpoint{IfIndex: datapath.NodeLink, Identity: identity.Host}
	at := func(a netip.Addr) netip.AddrPort { return netip.AddrPortFrom(a, 7080) }

	// The bridge appears while the policy is in force.
	vpnEnd, vpnFar := opts.subnetEnds(1)
	vpn := n.vpnClient(t, vpnEnd, vpnFar)
	n.isolate(host, datapath.PolicyScope{}, policy.Pod, friend)
	gateway, containerIP := opts.subnetEnds(2)
	container := n.bridgedMachine(t, "docker0", gateway, containerIP)
	n.serveLinks(t)

	machines := map[netip.Addr]externalHost{vpnEnd: vpn, gateway: container}
	for near, machine := range machines {
		n.ns.do(t, func() { serveIdentifyOn(t, at(near)) })
		machine.ns.do(t, func() { serveIdentifyOn(t, at(machine.addr)) })
	}
	n.ns.do(t, func() { sysctl(t, "net/ipv6/conf/all/forwarding", "1") })
	vpn.ns.do(t, func() {
		must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: n.linkIndexHere("vpn0"), Dst: onlyAddress(containerIP)}))
	})

	check := func() {
		t.Helper()
		for near, machine := range machines {
			n.dropsSYN(t, "to the node", machine.ns, at(near), datapath.DropPolicy)
			n.dropsSYN(t, "from the node", n.ns, at(machine.addr), datapath.DropPolicy)
		}
		container.wantExchange(t, at(vpnFar))
		vpn.wantExchange(t, at(containerIP))

		n.isolate(host, datapath.PolicyScope{}, policy.World, friend)
		for near, machine := range machines {
			machine.wantExchange(t, at(near))
			self.wantExchange(t, at(machine.addr))
		}
	}
	check()

	// An interface that serves node ports has other programs.
	n.isolate(host, datapath.PolicyScope{}, policy.Pod, friend)
	n.config.L3Interfaces = "vpn0"
	n.restart()
	n.openOutside(netip.AddrPortFrom(vpnEnd, nodePort), false, friend.serveIdentify())
	vpn.wantExchange(t, netip.AddrPortFrom(vpnEnd, nodePort))
	check()

	// As the underlay, it also has the encryption guard.
	n.isolate(host, datapath.PolicyScope{}, policy.Pod, friend)
	n.config.L3Interfaces, n.config.UnderlayIndex = "", n.linkIndex("vpn0")
	n.restart()
	check()
}

func onlyAddress(a netip.Addr) *net.IPNet { return ipNet(netip.PrefixFrom(a, a.BitLen())) }

func TestHostGuardNeedsNoNftables(t *testing.T) {
	t.Parallel()
	testenv.Tools(t, "nft")
	bothFamilies(t, func(t *testing.T, opts options) {
		n := newOutsideMesh(t, opts, 1).nodes[0]
		pod := n.addPod(300).serveIdentify()
		at := func(a netip.Addr) netip.AddrPort { return netip.AddrPortFrom(a, 7080) }
		n.config.GuardedHost = true
		n.restart()

		lanEnd, lanIP := opts.subnetEnds(1)
		backEnd, backIP := opts.subnetEnds(2)
		vpnEnd, vpnIP := opts.subnetEnds(3)
		lan := n.bridgedMachine(t, "lan0", lanEnd, lanIP)
		back := n.bridgedMachine(t, "docker0", backEnd, backIP)
		vpn := n.vpnClient(t, vpnEnd, vpnIP)
		vpn.ns.do(t, func() {
			for _, to := range []netip.Addr{lanIP, pod.addr()} {
				must(t, netlink.RouteAdd(&netlink.Route{LinkIndex: n.linkIndexHere("vpn0"), Dst: onlyAddress(to)}))
			}
		})
		for _, machine := range []externalHost{lan, back, vpn} {
			machine.ns.do(t, func() { serveIdentifyOn(t, at(machine.addr)) })
		}
		n.serveLinks(t)

		n.ns.do(t, func() {
			serveIdentifyOn(t, at(lanEnd))
			sysctl(t, "net/ipv4/ip_forward", "0")
			sysctl(t, "net/ipv6/conf/all/forwarding", "0")

			// The bridge with the node's IP leads to other machines.
			guard, err := tunnelhost.NewHostGuard(tunnelhost.HostGuardConfig{
				Underlay: n.linkIndexHere("lan0"), IPv6: true, File: filepath.Join(t.TempDir(), "forwarding"),
			})
			must(t, err)
			guard.Enforce = func(links []tunnelhost.GuardedLink) error {
				rules := datapath.HostGuard{Internal: n.row.PodCIDRs}
				for _, link := range links {
					rules.Links = append(rules.Links, datapath.GuardedLink(link))
				}
				return n.dp.GuardHost(rules)
			}
			must(t, errors.Join(guard.Ensure(), guard.Close(), exec.Command("nft", "flush", "ruleset").Run()))
		})
		n.restart()

		n.dropsSYN(t, "through the host", lan.ns, at(backIP), datapath.DropNotARouter)
		n.dropsSYN(t, "into a VPN", lan.ns, at(vpnIP), datapath.DropNotARouter)
		n.dropsSYN(t, "from a VPN", vpn.ns, at(lanIP), datapath.DropNotARouter)
		n.dropsSYN(t, "from a container", back.ns, at(lanIP), datapath.DropNotARouter)
		lan.wantExchange(t, at(lanEnd))
		back.wantExchange(t, at(pod.addr()))

		// A pod's connection admits its replies, and no connection the other way.
		for _, machine := range []externalHost{lan, vpn} {
			externalHost{ns: pod.ns}.wantExchange(t, at(machine.addr))
			n.dropsSYN(t, "to a pod", machine.ns, at(pod.addr()), datapath.DropNotARouter)
		}
	})
}

// Without its route, a host's packet for a pod would follow the default route.
func TestPacketsForPodsStayInTheTunnel(t *testing.T) {
	t.Parallel()
	bothFamilies(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 2)
		n := m.nodes[0]
		peer := m.nodes[1]
		pod := peer.addPod(300)
		row := n.tunnelTo(peer)
		must(t, n.routes.Delete(context.Background(), row))
		row.Mode = identity.TunnelClosed
		row.Local = netip.Addr{}
		row.Remote = netip.Addr{}
		must(t, n.dp.Tunnels().Update(context.Background(), row))

		vpnEnd, vpnIP := opts.subnetEnds(1)
		n.vpnClient(t, vpnEnd, vpnIP)
		n.serveLinks(t)
		for link, gateway := range map[string]netip.Addr{"eth0": peer.row.Address, "vpn0": vpnIP} {
			for _, to := range []netip.Addr{pod.addr(), peer.inRange(99)} {
				n.ns.do(t, func() {
					must(t, netlink.RouteReplace(&netlink.Route{Dst: onlyAddress(to), Gw: gateway.AsSlice()}))
				})
				n.dropsSYN(t, "on "+link, n.ns, netip.AddrPortFrom(to, 7080), datapath.DropUnencrypted)
			}
		}

		server := netip.AddrPortFrom(peer.row.Address, 7080)
		peer.ns.do(t, func() { serveIdentifyOn(t, server) })
		externalHost{ns: n.ns}.wantExchange(t, server)
	})
}
