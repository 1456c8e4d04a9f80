package bigtcp

import (
	"fmt"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// isOwn reports whether Causeway created an interface.
func isOwn(l netlink.Link) bool { return strings.HasPrefix(l.Attrs().Alias, "causeway ") }

// survey inspects the calling thread's network namespace.
func survey(links []netlink.Link, tunnel int) (p paths, _ error) {
	addresses, err := list(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return p, fmt.Errorf("list addresses: %w", err)
	}
	addressed := map[int]bool{}
	for _, a := range addresses {
		if a.IP.IsGlobalUnicast() {
			addressed[a.LinkIndex] = true
		}
	}
	for _, l := range links {
		if a := l.Attrs(); a.Index == tunnel {
			// tso_max_size came with IPv6 BIG TCP.
			p.tunnel = int(a.TSOMaxSize)
			p.ipv6 = a.TSOMaxSize != 0
			p.ipv4 = a.GSOIPv4MaxSize != 0
		}
	}
	for _, l := range carriers(links, addressed) {
		p.uplinks = append(p.uplinks, uplinkOf(l))
	}
	return p, nil
}

// carriers returns the running foreign interfaces that have an address, and the
// ones below them: the ports of a bond or bridge, and the parent of a VLAN.
func carriers(links []netlink.Link, addressed map[int]bool) (found []netlink.Link) {
	seen := map[int]bool{}
	var visit func(netlink.Link)
	visit = func(l netlink.Link) {
		a := l.Attrs()
		if seen[a.Index] || isOwn(l) || l.Type() == "dummy" || a.RawFlags&(unix.IFF_RUNNING|unix.IFF_LOOPBACK) != unix.IFF_RUNNING {
			return
		}
		seen[a.Index] = true
		found = append(found, l)
		for _, lower := range links {
			isParent := lower.Attrs().Index == a.ParentIndex && a.NetNsID < 0 && l.Type() != "veth"
			if isParent || lower.Attrs().MasterIndex == a.Index {
				visit(lower)
			}
		}
	}
	for _, l := range links {
		if addressed[l.Attrs().Index] {
			visit(l)
		}
	}
	return found
}

func uplinkOf(l netlink.Link) uplink {
	a := l.Attrs()
	u := uplink{name: a.Name, index: a.Index, limit: int(a.TSOMaxSize), why: "its driver's tso_max_size"}
	lower := func(limit int, why string) {
		if limit != 0 && limit < u.limit {
			u.limit = limit
			u.why = why
		}
	}
	if !adjustable(int(a.GSOMaxSize)) {
		lower(int(a.GSOMaxSize), "its configured gso_max_size")
	}
	if !adjustable(int(a.GSOIPv4MaxSize)) {
		lower(int(a.GSOIPv4MaxSize), "its configured gso_ipv4_max_size")
	}
	// A node in a container hands packets to its host unsegmented. The veth's
	// other end is the only sign of what the host's network takes.
	if l.Type() == "veth" && a.MasterIndex == 0 {
		const why = "the gso_max_size of its veth peer"
		peer, err := peerOf(l)
		if err != nil {
			lower(legacySize, "its veth peer cannot be inspected")
			return u
		}
		lower(int(peer.Attrs().GSOMaxSize), why)
		lower(int(peer.Attrs().GSOIPv4MaxSize), why)
	}
	return u
}
