package testbed

import (
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"causeway/datapath/bigtcp"
	"causeway/internal/routedump"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"github.com/safchain/ethtool"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
)

func loopbackUp(h *netlink.Handle) error {
	lo, err := h.LinkByName("lo")
	if err != nil {
		return err
	}
	return h.LinkSetUp(lo)
}

// underlayNetwork is the network between a bed's machines: bridges in a
// namespace of their own.
type underlayNetwork struct {
	ns  string
	bed layout
}

func (l layout) underlay() underlayNetwork { return underlayNetwork{l.underlayNS(), l} }

// Links describes the interfaces of the node network. The zero value is veths with
// their defaults.
type Links struct {
	// MTU is in bytes. The default is 1500.
	MTU int `json:"mtu,omitempty"`
	// Checksums makes senders compute checksums and receivers merge packets (GRO),
	// as with a real NIC. By default, a veth neither fills in nor verifies any.
	Checksums bool `json:"checksums,omitempty"`
}

// The limits of [Links.MTU]. The lower one is IPv6's minimum.
const minLinkMTU, maxLinkMTU = 1280, 9216

func (l Links) validate() error {
	if l.MTU != 0 && (l.MTU < minLinkMTU || l.MTU > maxLinkMTU) {
		return fmt.Errorf("invalid --mtu of %d bytes: must be %d to %d", l.MTU, minLinkMTU, maxLinkMTU)
	}
	return nil
}

// links returns the bed's link settings, with their defaults.
func (u underlayNetwork) links() (Links, error) {
	s, err := u.bed.readState()
	if err != nil {
		return Links{}, err
	}

	links := s.Links
	links.MTU = cmp.Or(links.MTU, underlayMTU)
	return links, nil
}

// makeUnderlay creates the namespace and its main switch.
func (u underlayNetwork) makeUnderlay() error {
	if err := createNS(u.ns); err != nil {
		return err
	}
	return u.makeBridge(plan.BridgeName)
}

// makeBridge adds a switch to the underlay.
func (u underlayNetwork) makeBridge(name string) error {
	links, err := u.links()
	if err != nil {
		return err
	}

	return host.WithHandle(u.ns, func(h *netlink.Handle) error {
		attrs := netlink.NewLinkAttrs()
		attrs.Name = name
		attrs.MTU = links.MTU
		// Flood IPv6 neighbor solicitations to all ports: there is no MLD querier.
		snooping := false
		if err := h.LinkAdd(&netlink.Bridge{LinkAttrs: attrs, MulticastSnooping: &snooping}); err != nil {
			return fmt.Errorf("creating the underlay's bridge: %w", missingKind(err, "bridge", "CONFIG_BRIDGE"))
		}
		br, err := h.LinkByName(name)
		if err != nil {
			return err
		}
		return h.LinkSetUp(br)
	})
}

// missingKind explains the error for an interface type that the kernel lacks.
func missingKind(err error, kind, option string) error {
	if errors.Is(err, unix.EOPNOTSUPP) {
		return fmt.Errorf("this kernel does not support interfaces of type %s (%w): load the module %q or use a kernel with %s", kind, err, kind, option)
	}
	return err
}

// plug creates a namespace and connects it to the underlay with the given address.
func (u underlayNetwork) plug(ns, bridge, port string, addresses ...netip.Addr) error {
	if err := createNS(ns); err != nil {
		return err
	}
	return u.uplink(ns, bridge, port, addresses...)
}

// uplink connects a namespace to the underlay.
func (u underlayNetwork) uplink(ns, bridge, port string, addresses ...netip.Addr) error {
	return u.cable(ns, plan.UplinkName, bridge, port, plan.OnUnderlay(addresses)...)
}

// cable creates an interface in a namespace, whose peer is a port of one of the
// underlay's switches.
func (u underlayNetwork) cable(ns, device, bridge, port string, addresses ...netip.Prefix) error {
	links, err := u.links()
	if err != nil {
		return err
	}
	fd, err := netns.GetFromPath(host.NetnsPath(ns))
	if err != nil {
		return err
	}
	defer fd.Close()
	err = host.WithHandle(u.ns, func(h *netlink.Handle) error {
		br, err := h.LinkByName(bridge)
		if err != nil {
			return err
		}
		attrs := netlink.NewLinkAttrs()
		attrs.Name, attrs.MTU, attrs.MasterIndex, attrs.Flags = port, links.MTU, br.Attrs().Index, net.FlagUp
		// A real network sees only segments, so it does not limit BIG TCP.
		attrs.GSOMaxSize = bigtcp.MaxSize
		attrs.GSOIPv4MaxSize = bigtcp.MaxSize
		veth := &netlink.Veth{
			LinkAttrs: attrs, PeerName: device, PeerNamespace: netlink.NsFd(int(fd)), PeerHardwareAddr: macOf(ns, device),
		}
		return missingKind(h.LinkAdd(veth), "veth", "CONFIG_VETH")
	})
	if err != nil {
		return fmt.Errorf("connecting %s to the underlay: %w", ns, err)
	}

	if links.Checksums {
		if err := errors.Join(computeChecksums(u.ns, port), computeChecksums(ns, device)); err != nil {
			return err
		}
	}
	if err := assignAddresses(ns, device, addresses...); err != nil {
		return fmt.Errorf("configuring %s of %s: %w", device, ns, err)
	}
	return nil
}

// computeChecksums turns a veth's checksum offloads off, and with them segmentation
// offload. It turns GRO on.
func computeChecksums(ns, device string) error {
	return host.InNS(ns, func() error {
		tool, err := ethtool.NewEthtool()
		if err != nil {
			return err
		}
		defer tool.Close()

		features := map[string]bool{"tx-checksum-ip-generic": false, "rx-checksum": false, "rx-gro": true}
		if err := tool.Change(device, features); err != nil {
			return fmt.Errorf("changing the offloads of %s in %s: %w", device, ns, err)
		}
		return nil
	})
}

// macOf returns the MAC address of a machine's interface, which must survive a
// reboot because neighbors have it cached.
func macOf(ns, device string) net.HardwareAddr {
	sum := sha256.Sum256([]byte(ns + "/" + device))
	sum[0] = 0x02 // unicast, locally administered
	return sum[:6]
}

// deleteLinks removes those of the named interfaces that a namespace has.
func deleteLinks(ns string, names []string) error {
	return host.WithHandle(ns, func(h *netlink.Handle) error {
		for _, name := range names {
			link, err := h.LinkByName(name)
			if err == nil {
				err = h.LinkDel(link)
			}
			if err != nil && !errors.As(err, &netlink.LinkNotFoundError{}) {
				return fmt.Errorf("removing interface %s of %s: %w", name, ns, err)
			}
		}
		return nil
	})
}

// setPorts sets underlay ports up or down in quick succession.
func (u underlayNetwork) setPorts(ports []string, up bool) error {
	return host.WithHandle(u.ns, func(h *netlink.Handle) error {
		links := make([]netlink.Link, len(ports))
		for i, port := range ports {
			link, err := h.LinkByName(port)
			if err != nil {
				return fmt.Errorf("finding the underlay's port %s: %w", port, err)
			}
			links[i] = link
		}
		set := h.LinkSetDown
		if up {
			set = h.LinkSetUp
		}
		for i, link := range links {
			if err := set(link); err != nil {
				return fmt.Errorf("setting the underlay's port %s: %w", ports[i], err)
			}
		}
		return nil
	})
}

// ports returns the interface indexes of the underlay's ports, within its namespace.
func (u underlayNetwork) ports() ([]int, error) {
	var indexes []int
	err := host.WithHandle(u.ns, func(h *netlink.Handle) error {
		links, err := routedump.Retry(h.LinkList)
		for _, link := range links {
			// Frames from the delay line's TAP interface have passed a port already.
			if link.Attrs().MasterIndex != 0 && link.Type() != "tuntap" {
				indexes = append(indexes, link.Attrs().Index)
			}
		}
		return err
	})
	return indexes, err
}
