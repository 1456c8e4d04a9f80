package datapath

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"
)

// nodeLink is an interface with its usable addresses.
type nodeLink struct {
	netlink.Link
	addresses []netip.Prefix
	// sources are those with global scope, in the kernel's order.
	sources []netip.Prefix
}

func (l nodeLink) hasGlobalAddress() bool {
	return slices.ContainsFunc(l.addresses, func(p netip.Prefix) bool {
		return p.Addr().IsGlobalUnicast()
	})
}

// containerBridges matches the bridges that connect only local containers and
// VMs: those of Docker, the CNI bridge plugin, kubenet, kube-router, Weave,
// libvirt, LXC and LXD.
var containerBridges = regexp.MustCompile(
	`^(docker\d+|br-[0-9a-f]{12}|cni\d+|cbr\d+|kube-bridge|weave|virbr\d+|lxcbr\d+|lxdbr\d+|incusbr\d+)$`)

// ownAlias starts the alias of every link that an agent creates.
const ownAlias = "causeway "

// isUplink reports whether a link leads out of the node, so that external
// clients can arrive on it. A link to a container has either no address on the
// node or only a host address.
func isUplink(l nodeLink) bool {
	a := l.Attrs()
	if linkHeaders[a.EncapType] != ethernetHeader || a.RawFlags&unix.IFF_LOOPBACK != 0 ||
		strings.HasPrefix(a.Alias, ownAlias) {
		return false
	}

	switch l.Type() {
	case "device", "vlan", "bond", "team":
		return true
	case "vxlan", "geneve", "tuntap", "gretap", "ip6gretap", "dummy", "ifb", "nlmon":
		return false
	case "bridge":
		return !containerBridges.MatchString(a.Name)
	}
	return slices.ContainsFunc(l.addresses, func(p netip.Prefix) bool {
		return p.Addr().IsGlobalUnicast() && p.Bits() < p.Addr().BitLen()
	})
}

// uplinks returns the indexes of the links on which external clients can
// arrive. It skips bridge and bond members, whose packets arrive on the master.
func uplinks(links []nodeLink) (indexes []int) {
	vrfs := map[int]bool{0: true}
	for _, l := range links {
		if l.Type() == "vrf" {
			vrfs[l.Attrs().Index] = true
		}
	}
	for _, l := range links {
		if vrfs[l.Attrs().MasterIndex] && l.Type() != "vrf" && isUplink(l) {
			indexes = append(indexes, l.Attrs().Index)
		}
	}
	return indexes
}

// foreignOverlays returns the tunnel interfaces over which a primary CNI plugin
// delivers packets from other nodes, such as flannel.1.
func foreignOverlays(links []nodeLink) (indexes []int) {
	for _, l := range links {
		a := l.Attrs()
		if (l.Type() == "vxlan" || l.Type() == "geneve") && linkHeaders[a.EncapType] == ethernetHeader &&
			a.MasterIndex == 0 && !strings.HasPrefix(a.Alias, ownAlias) {
			indexes = append(indexes, a.Index)
		}
	}
	return indexes
}

// nodeAddresses returns the addresses that serve node ports. As with
// kube-proxy, these are all externally reachable addresses. It excludes the
// agent's own links, which only agents use, and kube-ipvs0, which holds Service
// IPs that kube-proxy left behind.
func nodeAddresses(links []nodeLink) (addresses []netip.Addr) {
	for _, l := range links {
		if strings.HasPrefix(l.Attrs().Alias, ownAlias) || l.Attrs().Name == "kube-ipvs0" {
			continue
		}
		for _, p := range l.addresses {
			if a := p.Addr(); a.IsGlobalUnicast() {
				addresses = append(addresses, a)
			}
		}
	}
	slices.SortFunc(addresses, netip.Addr.Compare)
	return slices.Compact(addresses)
}

// listNodeLinks lists the links in the calling thread's network namespace,
// without their tentative addresses.
func listNodeLinks() ([]nodeLink, error) {
	all, err := netlink.LinkList()
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil, fmt.Errorf("listing links: %w", err)
	}

	found, err := netlink.AddrList(nil, netlink.FAMILY_ALL)
	if err != nil && !errors.Is(err, netlink.ErrDumpInterrupted) {
		return nil, fmt.Errorf("listing addresses: %w", err)
	}

	addresses := map[int][]netip.Prefix{}
	sources := map[int][]netip.Prefix{}
	for _, a := range found {
		ip, ok := netip.AddrFromSlice(a.IP)
		if ones, _ := a.Mask.Size(); ok && a.Flags&(unix.IFA_F_TENTATIVE|unix.IFA_F_DADFAILED) == 0 {
			p := netip.PrefixFrom(ip.Unmap(), ones)
			addresses[a.LinkIndex] = append(addresses[a.LinkIndex], p)
			if a.Scope == unix.RT_SCOPE_UNIVERSE {
				sources[a.LinkIndex] = append(sources[a.LinkIndex], p)
			}
		}
	}

	links := make([]nodeLink, len(all))
	for i, l := range all {
		links[i] = nodeLink{Link: l, addresses: addresses[l.Attrs().Index], sources: sources[l.Attrs().Index]}
	}
	return links, nil
}

// WatchLinks calls changed whenever interfaces, addresses or IPsec policies in the
// calling thread's network namespace may have changed, until ctx is canceled or a
// netlink subscription fails. The first call follows the subscriptions, so no
// change is missed. Calls may be concurrent.
func WatchLinks(ctx context.Context, changed func()) error {
	links, err := nl.Subscribe(unix.NETLINK_ROUTE, unix.RTNLGRP_LINK, unix.RTNLGRP_IPV4_IFADDR,
		unix.RTNLGRP_IPV6_IFADDR)
	if err != nil {
		return fmt.Errorf("watching links and addresses: %w", err)
	}

	watches, ctx := errgroup.WithContext(ctx)
	// This fails if the kernel has no IPsec.
	if policies, err := nl.Subscribe(unix.NETLINK_XFRM, nl.XFRMNLGRP_POLICY); err == nil {
		watches.Go(func() error { return watchSocket(ctx, policies, changed) })
	}
	watches.Go(func() error { return watchSocket(ctx, links, changed) })
	return watches.Wait()
}

// watchSocket calls changed at once and after each message, and closes the socket at the end.
func watchSocket(ctx context.Context, socket *nl.NetlinkSocket, changed func()) error {
	defer socket.Close()
	defer context.AfterFunc(ctx, func() { _ = socket.Close() })()

	for {
		changed()
		if _, _, err := socket.Receive(); ctx.Err() != nil {
			return nil
		} else if err != nil && !errors.Is(err, unix.ENOBUFS) { // ENOBUFS: events were lost.
			return fmt.Errorf("watching links and addresses: %w", err)
		}
	}
}
