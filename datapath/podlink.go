package datapath

import (
	"cmp"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

const (
	// DefaultPodInterface is the default name of the pod side of a veth.
	DefaultPodInterface = "eth0"
	// podLinkAlias starts the alias of every veth that Causeway creates. The
	// pod's addresses follow.
	podLinkAlias = "causeway pod "
)

// upTimeout bounds how long a link may take to come up; it usually takes under a millisecond.
const upTimeout = 5 * time.Second

// Every pod has the same gateways. No interface has these addresses: the pod's
// neighbour table maps them to the host side of the veth.
var (
	podGateway4 = netip.AddrFrom4([4]byte{169, 254, 1, 1})
	podGateway6 = netip.MustParseAddr("fe80::1")
)

// PodGateway returns the default gateway for a pod address.
func PodGateway(address netip.Addr) netip.Addr {
	if address.Is6() {
		return podGateway6
	}
	return podGateway4
}

// minIPv6MTU is the IPv6 minimum MTU in bytes (RFC 8200). The kernel disables
// IPv6 on links below it.
const minIPv6MTU = 1280

// PodLinkConfig configures a pod's veth.
type PodLinkConfig struct {
	// NetNS is the path of the pod's network namespace.
	NetNS string
	// HostLink and Interface name the host and pod sides of the veth, in at most
	// 15 bytes each. Interface defaults to [DefaultPodInterface].
	HostLink  string
	Interface string
	// Address is the pod's IP. Address6 is the additional IPv6 address of a
	// dual-stack pod.
	Address  netip.Addr
	Address6 netip.Addr
	// MTU is the MTU of both sides, in bytes.
	MTU int
	// HostMAC is the host-side MAC that [RepairPodLink] restores, because the
	// pod's neighbour entry refers to it. Empty leaves the MAC unchanged.
	HostMAC string
}

// addresses returns the pod's addresses, at most one per family.
func (cfg *PodLinkConfig) addresses() []netip.Addr {
	if cfg.Address6.IsValid() {
		return []netip.Addr{cfg.Address, cfg.Address6}
	}
	return []netip.Addr{cfg.Address}
}

// podInterface returns the name of the pod side of the veth.
func (cfg *PodLinkConfig) podInterface() string { return cmp.Or(cfg.Interface, DefaultPodInterface) }

func (cfg *PodLinkConfig) hasIPv6() bool { return cfg.Address.Is6() || cfg.Address6.IsValid() }

// alias returns the link alias, which marks the veth as Causeway's and lists
// its addresses.
func (cfg *PodLinkConfig) alias() string {
	alias := podLinkAlias + cfg.Address.String()
	if cfg.Address6.IsValid() {
		alias += " " + cfg.Address6.String()
	}
	return alias
}

func (cfg *PodLinkConfig) validate() error {
	switch {
	case !cfg.Address.IsValid() || cfg.Address.Is4In6():
		return fmt.Errorf("%q is not an IPv4 or IPv6 address", cfg.Address)
	case cfg.Address6.IsValid() && (!cfg.Address.Is4() || !cfg.Address6.Is6() || cfg.Address6.Is4In6()):
		return fmt.Errorf("%s and %s: a pod can have only one address per family",
			cfg.Address6, cfg.Address)
	case cfg.hasIPv6() && cfg.MTU < minIPv6MTU:
		return fmt.Errorf("an MTU of %d bytes is below the %d that IPv6 needs", cfg.MTU, minIPv6MTU)
	case len(cfg.HostLink) == 0 || len(cfg.HostLink) >= unix.IFNAMSIZ:
		return fmt.Errorf("link name %q must have 1 to %d bytes", cfg.HostLink, unix.IFNAMSIZ-1)
	}
	return CheckInterfaceName(cfg.podInterface())
}

// CheckInterfaceName validates a pod interface name against the kernel's rules.
// It also rejects "lo", which every pod already has.
func CheckInterfaceName(name string) error {
	reserved := name == "." || name == ".." || name == "lo" || name == "all" || name == "default"
	invalid := func(r rune) bool { return r <= ' ' || r > '~' || r == '/' || r == ':' || r == '%' }
	if reserved || len(name) == 0 || len(name) >= unix.IFNAMSIZ || strings.ContainsFunc(name, invalid) {
		return fmt.Errorf("interface name %q: want 1 to %d ASCII characters without spaces, \"/\", \":\" and \"%%\", "+
			"and not the reserved names lo, all or default",
			name, unix.IFNAMSIZ-1)
	}
	return nil
}

// PodLink is a veth between the node and a pod.
type PodLink struct {
	// Name is the host-side interface name.
	Name string
	// IfIndex and HostMAC describe the host side, and MAC the pod side.
	IfIndex int
	HostMAC string
	MAC     string
	// MTU is the pod-side MTU in bytes, or 0 if only the host side was inspected.
	MTU int
}

// CreatePodLink connects a pod with a veth pair. Interface, in the pod, gets
// each address as a /32 or /128 and a default route. HostLink, in the calling
// thread's namespace, gets host routes to the pod. Both sides have permanent
// neighbour entries, so addresses work immediately without ARP or NDP.
//
// An existing Causeway veth is kept if correct and replaced otherwise. A
// foreign device with the same name is an error.
func CreatePodLink(cfg PodLinkConfig) (PodLink, error) {
	link, err := createPodLink(cfg)
	if err != nil {
		return PodLink{}, fmt.Errorf("connecting %s at %s: %w", cfg.NetNS, cfg.Address, err)
	}
	return link, nil
}

func createPodLink(cfg PodLinkConfig) (PodLink, error) {
	if err := cfg.validate(); err != nil {
		return PodLink{}, err
	}

	ns, err := netns.GetFromPath(cfg.NetNS)
	if err != nil {
		return PodLink{}, fmt.Errorf("opening the network namespace: %w", err)
	}
	defer ns.Close()
	if err := rejectNodeNamespace(ns); err != nil {
		return PodLink{}, err
	}

	pod, err := netlink.NewHandleAt(ns, unix.NETLINK_ROUTE)
	if err != nil {
		return PodLink{}, fmt.Errorf("entering the network namespace: %w", err)
	}
	defer pod.Close()

	host, err := ensureVeth(cfg, ns, pod)
	if err != nil {
		return PodLink{}, err
	}

	inner, err := pod.LinkByName(cfg.podInterface())
	if err != nil {
		return PodLink{}, fmt.Errorf("finding %s in the pod: %w", cfg.podInterface(), err)
	}
	if err := setPodSysctls(ns, cfg); err != nil {
		return PodLink{}, fmt.Errorf("in the pod: %w", err)
	}
	if err := configurePodEnd(pod, inner, host.Attrs().HardwareAddr, cfg); err != nil {
		return PodLink{}, err
	}
	if err := configureHostEnd(host, inner.Attrs().HardwareAddr, cfg); err != nil {
		return PodLink{}, err
	}
	if err := awaitUp(pod, inner.Attrs().Index); err != nil {
		return PodLink{}, err
	}
	if err := awaitAddresses(pod, cfg.addresses()); err != nil {
		return PodLink{}, err
	}
	if err := awaitUp(&netlink.Handle{}, host.Attrs().Index); err != nil {
		return PodLink{}, err
	}

	made := podLinkOf(host)
	made.MAC = inner.Attrs().HardwareAddr.String()
	made.MTU = cfg.MTU
	return made, nil
}

// rejectNodeNamespace fails if ns is the calling thread's, and thus the node's,
// network namespace. A host-network pod needs no veth, and its default route
// would disconnect the node.
func rejectNodeNamespace(ns netns.NsHandle) error {
	own, err := netns.Get()
	if err != nil {
		return fmt.Errorf("opening the node's network namespace: %w", err)
	}
	defer own.Close()
	if own.Equal(ns) {
		return errors.New("it is the network namespace of the node itself")
	}
	return nil
}

// awaitUp waits until a link is operational. The kernel does this asynchronously
// after the link is set up, and would drop the pod's first packets until then.
func awaitUp(in *netlink.Handle, index int) error {
	for deadline := time.Now().Add(upTimeout); ; time.Sleep(time.Millisecond) {
		link, err := in.LinkByIndex(index)
		if err != nil {
			return fmt.Errorf("waiting for link %d to come up: %w", index, err)
		}
		if link.Attrs().OperState == netlink.OperUp {
			return nil
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("link %s is still %s %s after it was set up",
				link.Attrs().Name, link.Attrs().OperState, upTimeout)
		}
	}
}

// awaitAddresses waits until the addresses have local routes. For IPv6 the
// kernel adds them asynchronously, even without duplicate address detection,
// and drops incoming packets until then.
func awaitAddresses(in *netlink.Handle, addresses []netip.Addr) error {
	for _, a := range addresses {
		for deadline := time.Now().Add(upTimeout); ; time.Sleep(time.Millisecond) {
			routes, err := in.RouteGet(a.AsSlice())
			if err != nil {
				return fmt.Errorf("waiting for address %s: %w", a, err)
			}
			if len(routes) > 0 && routes[0].Type == unix.RTN_LOCAL {
				break
			}
			if time.Now().After(deadline) {
				return fmt.Errorf("the pod does not have address %s yet, %s after it was set",
					a, upTimeout)
			}
		}
	}
	return nil
}

// ensureVeth creates or reuses the pod's veth, and returns its host side.
func ensureVeth(cfg PodLinkConfig, ns netns.NsHandle, pod *netlink.Handle) (netlink.Link, error) {
	old, err := netlink.LinkByName(cfg.HostLink)
	if err == nil {
		if !isPodLink(old) {
			return nil, fmt.Errorf("link %s exists and is not Causeway's: remove or rename it",
				cfg.HostLink)
		}
		if podLinkMatches(old, pod, cfg) {
			return old, nil
		}
		if err := netlink.LinkDel(old); err != nil {
			return nil, fmt.Errorf("removing the outdated link %s: %w", cfg.HostLink, err)
		}
	} else if !isLinkNotFound(err) {
		return nil, fmt.Errorf("finding link %s: %w", cfg.HostLink, err)
	}

	if _, err := pod.LinkByName(cfg.podInterface()); err == nil {
		return nil, fmt.Errorf("the pod already has an interface %s that is not Causeway's",
			cfg.podInterface())
	}
	return addVeth(cfg, ns)
}

// podLinkMatches reports whether host is the peer of the pod's interface, and
// was created for the same addresses.
func podLinkMatches(host netlink.Link, pod *netlink.Handle, cfg PodLinkConfig) bool {
	inner, err := pod.LinkByName(cfg.podInterface())
	return err == nil && host.Attrs().Alias == cfg.alias() &&
		inner.Type() == "veth" && inner.Attrs().ParentIndex == host.Attrs().Index &&
		host.Attrs().ParentIndex == inner.Attrs().Index
}

func addVeth(cfg PodLinkConfig, ns netns.NsHandle) (netlink.Link, error) {
	attrs := netlink.NewLinkAttrs()
	attrs.Name, attrs.MTU, attrs.HardwareAddr = cfg.HostLink, cfg.MTU, randomMAC()
	veth := &netlink.Veth{
		LinkAttrs: attrs, PeerName: cfg.podInterface(), PeerNamespace: netlink.NsFd(int(ns)),
		PeerMTU:          uint32(cfg.MTU),
		PeerHardwareAddr: randomMAC(),
	}
	if err := netlink.LinkAdd(veth); err != nil {
		return nil, fmt.Errorf("adding veth %s: %w", cfg.HostLink, err)
	}

	link, err := netlink.LinkByName(cfg.HostLink)
	if err != nil {
		return nil, fmt.Errorf("finding veth %s: %w", cfg.HostLink, err)
	}
	if err := netlink.LinkSetAlias(link, cfg.alias()); err != nil {
		return nil, errors.Join(fmt.Errorf("setting the alias of %s: %w",
			cfg.HostLink, err), netlink.LinkDel(link))
	}
	return link, nil
}

// randomMAC returns a MAC for one side of a veth. If the kernel chose it,
// systemd-udevd would replace it a few milliseconds later (its default is
// MACAddressPolicy=persistent), after the other side has recorded it.
func randomMAC() net.HardwareAddr {
	mac := make(net.HardwareAddr, 6)
	_, _ = rand.Read(mac) // never fails
	const multicast, local = 1, 2
	mac[0] = mac[0]&^multicast | local
	return mac
}

// step is one operation in the configuration of a link.
type step struct {
	name string
	do   func() error
}

func configurePodEnd(
	pod *netlink.Handle, inner netlink.Link, gatewayMAC net.HardwareAddr, cfg PodLinkConfig,
) error {
	lo, err := pod.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("finding lo in the pod: %w", err)
	}

	index := inner.Attrs().Index
	steps := []step{
		{"setting lo up", func() error { return pod.LinkSetUp(lo) }},
		{"setting the MTU", func() error { return pod.LinkSetMTU(inner, cfg.MTU) }},
		{"setting " + cfg.podInterface() + " up", func() error { return pod.LinkSetUp(inner) }},
	}
	for _, a := range cfg.addresses() {
		gateway := PodGateway(a)
		everything := netip.PrefixFrom(netip.IPv4Unspecified(), 0)
		if a.Is6() {
			everything = netip.PrefixFrom(netip.IPv6Unspecified(), 0)
		}

		steps = append(steps,
			// The address is unique, so skip duplicate address detection.
			step{"setting the address", func() error {
				return pod.AddrReplace(inner, &netlink.Addr{IPNet: hostNet(a), Flags: unix.IFA_F_NODAD})
			}},
			step{"setting the gateway's MAC", func() error {
				return pod.NeighSet(neighbour(index, gateway, gatewayMAC))
			}},
			step{"setting the default route", func() error {
				return pod.RouteReplace(&netlink.Route{
					LinkIndex: index, Dst: prefixNet(everything), Gw: gateway.AsSlice(),
					Flags: int(netlink.FLAG_ONLINK),
				})
			}})
	}

	for _, s := range steps {
		if err := s.do(); err != nil {
			return fmt.Errorf("%s in the pod: %w", s.name, err)
		}
	}
	return nil
}

func configureHostEnd(host netlink.Link, podMAC net.HardwareAddr, cfg PodLinkConfig) error {
	index := host.Attrs().Index
	steps := []step{
		// The MAC goes first, because changing it flushes the link's neighbours.
		{"setting its MAC", func() error { return restoreMAC(host, cfg.HostMAC) }},
		{"setting the MTU", func() error { return netlink.LinkSetMTU(host, cfg.MTU) }},
		{"setting the host side's sysctls", func() error { return setHostSysctls(cfg) }},
		{"setting the link up", func() error { return netlink.LinkSetUp(host) }},
	}
	for _, a := range cfg.addresses() {
		steps = append(steps,
			step{"setting the pod's MAC", func() error { return netlink.NeighSet(neighbour(index, a, podMAC)) }},
			step{"setting the route", func() error {
				return netlink.RouteReplace(&netlink.Route{
					LinkIndex: index, Dst: hostNet(a), Scope: netlink.SCOPE_LINK,
					Protocol: unix.RTPROT_KERNEL, // systemd-networkd deletes all others.
				})
			}})
	}

	for _, s := range steps {
		if err := s.do(); err != nil {
			return fmt.Errorf("%s of %s: %w", s.name, cfg.HostLink, err)
		}
	}
	return nil
}

func restoreMAC(link netlink.Link, mac string) error {
	if mac == "" || link.Attrs().HardwareAddr.String() == mac {
		return nil
	}
	want, err := net.ParseMAC(mac)
	if err != nil {
		return err
	}
	return netlink.LinkSetHardwareAddr(link, want)
}

// DeletePodLink deletes a veth pair created by [CreatePodLink], if it exists.
func DeletePodLink(hostLink string) error {
	link, err := netlink.LinkByName(hostLink)
	if err != nil {
		if isLinkNotFound(err) {
			return nil
		}
		return fmt.Errorf("finding link %s: %w", hostLink, err)
	}

	if !isPodLink(link) {
		return fmt.Errorf("link %s is not Causeway's, so it was not removed", hostLink)
	}
	if err := netlink.LinkDel(link); err != nil && !errors.Is(err, unix.ENODEV) {
		return fmt.Errorf("removing link %s: %w", hostLink, err)
	}
	return nil
}

// PodLinkExists returns the veth if it exists. MAC is empty, because the pod
// side is in another namespace.
func PodLinkExists(hostLink string) (PodLink, bool, error) {
	link, err := netlink.LinkByName(hostLink)
	if err != nil {
		if isLinkNotFound(err) {
			return PodLink{}, false, nil
		}
		return PodLink{}, false, fmt.Errorf("finding link %s: %w", hostLink, err)
	}
	if !isPodLink(link) {
		return PodLink{}, false, nil
	}
	return podLinkOf(link), true, nil
}

// RepairPodLink restores the host side of a veth to the state that
// [CreatePodLink] set up. An interface flap deletes its route, and a MAC change
// flushes the pod's neighbour entry. podMAC is the pod-side MAC; cfg.NetNS is
// unused.
func RepairPodLink(cfg PodLinkConfig, podMAC string) error {
	mac, err := net.ParseMAC(podMAC)
	if err != nil {
		return fmt.Errorf("repairing link %s: %w", cfg.HostLink, err)
	}
	link, err := netlink.LinkByName(cfg.HostLink)
	if err != nil {
		return fmt.Errorf("finding link %s: %w", cfg.HostLink, err)
	}
	if !isPodLink(link) {
		return fmt.Errorf("link %s is not Causeway's, so it was not removed", cfg.HostLink)
	}
	return configureHostEnd(link, mac, cfg)
}

// podLinkOf describes the host side of a pod's veth.
func podLinkOf(host netlink.Link) PodLink {
	return PodLink{
		Name: host.Attrs().Name, IfIndex: host.Attrs().Index,
		HostMAC: host.Attrs().HardwareAddr.String(),
	}
}

func isPodLink(l netlink.Link) bool {
	return l.Type() == "veth" && strings.HasPrefix(l.Attrs().Alias, podLinkAlias)
}

func isLinkNotFound(err error) bool { return errors.As(err, &netlink.LinkNotFoundError{}) }

func hostNet(a netip.Addr) *net.IPNet { return prefixNet(netip.PrefixFrom(a, a.BitLen())) }

func prefixNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

func neighbour(index int, ip netip.Addr, mac net.HardwareAddr) *netlink.Neigh {
	family := unix.AF_INET
	if ip.Is6() {
		family = unix.AF_INET6
	}
	return &netlink.Neigh{
		LinkIndex: index, Family: family, State: netlink.NUD_PERMANENT, IP: ip.AsSlice(),
		HardwareAddr: mac,
	}
}
