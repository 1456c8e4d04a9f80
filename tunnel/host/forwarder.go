package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strconv"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"causeway/identity"
	"causeway/tunnel/internal/marks"
	"causeway/tunnel/internal/namespace"
	"causeway/tunnel/internal/rtnl"
	"causeway/tunnel/internal/sysctl"
)

// A forwarder's network namespace is a NAT router between two veths:
//
//	mesh -> pod programs -> eth0 -> DNAT, SNAT -> node0 -> cwxN -> node or its network
//
// eth0 is a pod's interface, so policy, scopes and flows need no special case. The
// rules are in the namespace, where no firewall manager on the node flushes them.
const (
	// ForwarderLinks is the name prefix of the second veth's node side.
	ForwarderLinks = "cwx"
	forwarderAlias = "causeway forwarder"
	// forwarderExit is its other side.
	forwarderExit = "node0"
	// exitTable routes to the node. Destinations cannot decide that, because the
	// node may be both the client and the server.
	exitTable = 100
)

// The link is point-to-point, so all forwarders use the same MACs. systemd-udevd
// would replace random ones.
var (
	forwarderNodeMAC = net.HardwareAddr{2, 0xca, 0, 0, 0, 1}
	forwarderExitMAC = net.HardwareAddr{2, 0xca, 0, 0, 0, 2}
)

func forwarderLink(ep identity.Endpoint) string { return ForwarderLinks + strconv.Itoa(ep.Forwarder) }

func openNamespace(path string) (*namespace.Namespace, error) {
	handle, err := netns.GetFromPath(path)
	if err != nil {
		return nil, fmt.Errorf("open network namespace %s: %w", path, err)
	}
	return &namespace.Namespace{Handle: handle}, nil
}

// SetForwarder makes a connected endpoint's namespace forward exactly ep.Forwards.
// Connections to ports and servers that are no longer listed end, and the others
// are not affected. It also repairs the interface in the calling thread's namespace.
func SetForwarder(ep identity.Endpoint) error {
	space, err := openNamespace(ep.NetNS)
	if err != nil {
		return err
	}
	defer space.Close()
	err = writeForwarderRules(space, ep) // before the namespace starts to route
	if err == nil {
		err = space.Run(func() error { return dropUnlisted(ep) })
	}
	if err == nil {
		err = connectForwarder(space, ep)
	}
	if err == nil {
		err = space.Run(func() error { return routeToNode(ep) })
	}
	if err != nil {
		return fmt.Errorf("set up forwarding for %s: %w", ep.ID(), err)
	}
	return nil
}

// DeleteForwarder deletes the interface that [SetForwarder] has created, if any.
func DeleteForwarder(ep identity.Endpoint) error {
	link, err := netlink.LinkByName(forwarderLink(ep))
	if err == nil && slices.Equal(link.Attrs().HardwareAddr, forwarderNodeMAC) {
		err = netlink.LinkDel(link)
	}
	if err != nil && !errors.As(err, &netlink.LinkNotFoundError{}) && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("delete interface %s: %w", forwarderLink(ep), err)
	}
	return nil
}

// ForwarderIsIntact reports whether the node's side is as [SetForwarder] left it.
func ForwarderIsIntact(ep identity.Endpoint) bool {
	link, err := netlink.LinkByName(forwarderLink(ep))
	if err != nil || !sysctl.IsSet(loopbackSetting(ep)) {
		return false
	}
	return !slices.ContainsFunc(ep.Addresses(), func(a netip.Addr) bool {
		routes, _ := netlink.RouteGet(identity.ForwarderSource(ep.Forwarder, a).AsSlice())
		return len(routes) == 0 || routes[0].LinkIndex != link.Attrs().Index
	})
}

// loopbackSetting lets a forwarder reach a server on 127.0.0.0/8, if it has one. The
// source stays the forwarder's, so the server does not take clients for local ones.
func loopbackSetting(ep identity.Endpoint) sysctl.Setting {
	s := sysctl.Setting{Path: "ipv4/conf/" + forwarderLink(ep) + "/route_localnet", Value: "0"}
	if slices.ContainsFunc(ep.Forwards, func(f identity.Forward) bool { return f.To.Addr().IsLoopback() }) {
		s.Value = "1"
	}
	return s
}

// connectForwarder creates the veth if it is missing, and configures its node side.
func connectForwarder(space *namespace.Namespace, ep identity.Endpoint) error {
	name := forwarderLink(ep)
	link, err := netlink.LinkByName(name)
	if errors.As(err, &netlink.LinkNotFoundError{}) {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = name
		attrs.MTU = ep.MTU
		attrs.HardwareAddr = forwarderNodeMAC
		link = &netlink.Veth{
			LinkAttrs: attrs, PeerName: forwarderExit, PeerNamespace: netlink.NsFd(space.Handle),
			PeerMTU: uint32(ep.MTU), PeerHardwareAddr: forwarderExitMAC,
		}
		err = netlink.LinkAdd(link)
	}
	if err != nil {
		return fmt.Errorf("create interface %s: %w", name, err)
	}
	if !slices.Equal(link.Attrs().HardwareAddr, forwarderNodeMAC) {
		return fmt.Errorf("interface %s is not Causeway's: remove or rename it", name)
	}
	err = errors.Join(netlink.LinkSetAlias(link, forwarderAlias),
		applySettings(append(quietIPv6(name), loopbackSetting(ep), sysctl.ForwardingOn(name))), netlink.LinkSetUp(link))
	if slices.ContainsFunc(ep.Forwards, func(f identity.Forward) bool { return f.To.Addr() == identity.ForwarderHost6 }) {
		// Without a preferred lifetime, the node avoids it as a source elsewhere.
		const forever = 1<<32 - 1
		err = errors.Join(err, netlink.AddrReplace(link, &netlink.Addr{
			IPNet: rtnl.Host(identity.ForwarderHost6),
			Flags: unix.IFA_F_NODAD | unix.IFA_F_NOPREFIXROUTE, ValidLft: forever,
		}))
	}
	for _, a := range ep.Addresses() {
		source := identity.ForwarderSource(ep.Forwarder, a)
		route := &netlink.Route{
			LinkIndex: link.Attrs().Index, Dst: rtnl.Host(source), Scope: netlink.SCOPE_LINK, Src: udpServer(ep, a),
			Protocol: marks.RouteProtocol,
		}
		failed := netlink.RouteReplace(route)
		if errors.Is(failed, unix.EINVAL) { // The server is not on this node.
			route.Src = nil
			failed = netlink.RouteReplace(route)
		}
		err = errors.Join(err, failed, setNeighbor(link, source, forwarderExitMAC))
	}
	return err
}

// udpServer returns the address that UDP of a's family is forwarded to, or nil. A
// server on a wildcard address responds from the route's source, which must match.
func udpServer(ep identity.Endpoint, a netip.Addr) (server net.IP) {
	for _, f := range ep.Forwards {
		if to := f.To.Addr(); forwardProtocol(f) == unix.IPPROTO_UDP && to.Is4() == a.Is4() &&
			(server == nil || server.IsLoopback()) {
			server = to.AsSlice()
		}
	}
	return server
}

// routeToNode configures the forwarder's namespace, from inside.
func routeToNode(ep identity.Endpoint) error {
	link, err := netlink.LinkByName(forwarderExit)
	if err != nil {
		return fmt.Errorf("find interface %s: %w", forwarderExit, err)
	}
	err = errors.Join(applySettings(append(quietIPv6(forwarderExit),
		sysctl.Setting{Path: "ipv4/ip_forward", Value: "1"}, sysctl.Setting{Path: sysctl.Forwarding6, Value: "1"},
		sysctl.Setting{Path: "ipv4/conf/all/route_localnet", Value: "1"},
		sysctl.Setting{Path: "ipv4/conf/all/rp_filter", Value: "0"},
		sysctl.Setting{Path: "ipv4/conf/" + forwarderExit + "/rp_filter", Value: "0"},
		sysctl.Setting{Path: "ipv4/conf/" + ep.Interface + "/rp_filter", Value: "0"},
		// A segment outside the window would otherwise miss NAT.
		sysctl.Setting{Path: "netfilter/nf_conntrack_tcp_be_liberal", Value: "1"},
		// All clients share one source IP, so closed connections must free its ports.
		sysctl.Setting{Path: "netfilter/nf_conntrack_tcp_timeout_time_wait", Value: "5"},
	)), netlink.LinkSetUp(link), releaseLoopback())
	for _, a := range ep.Addresses() {
		source := identity.ForwarderSource(ep.Forwarder, a)
		gateway := identity.ForwarderSource(identity.MaxForwarders+1, a) // only a key for the MAC
		err = errors.Join(err,
			netlink.AddrReplace(link, &netlink.Addr{IPNet: rtnl.Host(source), Flags: unix.IFA_F_NODAD}),
			setNeighbor(link, gateway, forwarderNodeMAC),
			netlink.RouteReplace(&netlink.Route{
				LinkIndex: link.Attrs().Index, Gw: gateway.AsSlice(), Flags: int(netlink.FLAG_ONLINK), Table: exitTable,
			}))
		clients := netlink.NewRule()
		probes := netlink.NewRule()
		clients.IifName, probes.Src = ep.Interface, rtnl.Host(source)
		for i, r := range []*netlink.Rule{clients, probes} {
			r.Family = rtnl.FamilyOf(a)
			r.Priority = exitTable + i
			r.Table = exitTable
			if failed := netlink.RuleAdd(r); !errors.Is(failed, unix.EEXIST) {
				err = errors.Join(err, failed)
			}
		}
	}
	return err
}

// releaseLoopback removes 127.0.0.0/8 from the namespace, so that it is routed.
func releaseLoopback() error {
	lo, err := netlink.LinkByName("lo")
	if err == nil {
		err = netlink.AddrDel(lo, &netlink.Addr{IPNet: &net.IPNet{IP: net.IP{127, 0, 0, 1}, Mask: net.CIDRMask(8, 32)}})
	}
	if errors.Is(err, unix.EADDRNOTAVAIL) {
		return nil
	}
	return err
}

// quietIPv6 enables IPv6 on an interface without autoconfiguration.
func quietIPv6(link string) []sysctl.Setting {
	conf := "ipv6/conf/" + link + "/"
	return []sysctl.Setting{
		{Path: conf + "addr_gen_mode", Value: "1"}, {Path: conf + "accept_ra", Value: "0"},
		{Path: conf + "disable_ipv6", Value: "0"},
	}
}

func applySettings(all []sysctl.Setting) (err error) {
	for _, s := range all {
		err = errors.Join(err, sysctl.Set(s.Path, s.Value))
	}
	return err
}

func setNeighbor(link netlink.Link, a netip.Addr, mac net.HardwareAddr) error {
	return netlink.NeighSet(&netlink.Neigh{
		LinkIndex: link.Attrs().Index, Family: rtnl.FamilyOf(a), State: netlink.NUD_PERMANENT, IP: a.AsSlice(),
		HardwareAddr: mac,
	})
}

// ProbeAsForwarder checks a TCP port along the path of a forwarder's clients, through
// the node's firewall and NAT. It resets the connection instead of completing the
// handshake, so the server's process does not see it: MySQL blocks an IP after 100
// aborted sessions, and others log each.
func ProbeAsForwarder(ctx context.Context, ep identity.Endpoint, to netip.AddrPort) error {
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) { // The result is the same without these.
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_QUICKACK, 0)
			_ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &unix.Linger{Onoff: 1})
		})
	}}
	probe := func() error {
		conn, err := dialer.DialContext(ctx, "tcp", to.String())
		if err != nil {
			return err
		}
		return conn.Close()
	}
	if ep.Forwarder == 0 { // It does not exist yet, so its node stands in for it.
		return probe()
	}
	space, err := openNamespace(ep.NetNS)
	if err != nil {
		return err
	}
	defer space.Close()
	dialer.LocalAddr = &net.TCPAddr{IP: identity.ForwarderSource(ep.Forwarder, to.Addr()).AsSlice()}
	return space.Run(probe)
}
