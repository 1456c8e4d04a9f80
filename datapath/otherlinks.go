package datapath

import (
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/internal/problem"
)

// reachesStack reports whether other machines or containers exchange packets with the host's
// stack through a link. A member of a bridge or bond does so through its master.
func reachesStack(l nodeLink, links []nodeLink) bool {
	a := l.Attrs()
	if a.RawFlags&unix.IFF_LOOPBACK != 0 || strings.HasPrefix(a.Alias, ownAlias) ||
		slices.Contains([]string{"dummy", "ifb", "nlmon", "vrf"}, l.Type()) {
		return false
	}

	return a.MasterIndex == 0 || slices.ContainsFunc(links, func(master nodeLink) bool {
		return master.Attrs().Index == a.MasterIndex && master.Type() == "vrf"
	})
}

// hasHiddenPaths reports whether the host's packets can leave where no program reads them. An IPsec
// policy encrypts them before any interface, unless it belongs to an xfrm interface.
func hasHiddenPaths(links []nodeLink) bool {
	unreadable := func(l nodeLink) bool {
		_, known := linkHeaders[l.Attrs().EncapType]
		return !known && l.hasGlobalAddress() && reachesStack(l, links)
	}
	encrypts := func(p netlink.XfrmPolicy) bool {
		return p.Dir == netlink.XFRM_DIR_OUT && len(p.Tmpls) > 0 && p.Ifid == 0
	}

	policies, _ := netlink.XfrmPolicyList(netlink.FAMILY_ALL) // This fails if the kernel has no IPsec.
	return slices.ContainsFunc(links, unreadable) || slices.ContainsFunc(policies, encrypts)
}

// programsForOthers returns the programs of bpf/links.c for the links that are not served, and
// a problem for each one that the node's policy cannot cover. Without a policy or a guard, and on the
// loopback, they only translate UDP stand-ins.
//
// They are attached under the names of bpf/outside.c, so that any version replaces or removes them.
//
// A stand-in gives the backend another source port, until the socket connects. A pod that reaches
// itself with one sees 192.0.0.8 or 100::8. Beside Cilium, a local backend needs one for the first
// address too, because one of Cilium's Services may lead there.
//
// A socket gets none if no program sees all of its datagrams: in a foreign network namespace;
// in a pod beside Cilium before Linux 6.6, unless the backend is that pod or remote; or on a
// host with an IPsec policy or an InfiniBand or GRE link, unless the backend is its pod or
// behind the tunnel. If such a socket reaches a backend through both a Service of Cilium and
// one of Causeway, all replies come from the address of Causeway's.
func (d *Datapath) programsForOthers(links []nodeLink, served []int) (
	programs map[int]programPair, problems problem.List, err error,
) {
	programs = map[int]programPair{}
	if d.otherLinks.FromLink == nil {
		return programs, nil, nil
	}

	covered := map[int]bool{d.underlay: true, d.tunnel: true}
	for _, index := range served {
		covered[index] = true
	}

	hasPolicy := d.policies.coversNode.Load()
	plain := programPair{d.otherLinks.ToPlainLink, d.otherLinks.FromPlainLink}
	if hasPolicy {
		for _, ep := range d.Maps.endpoints.all(&err) {
			covered[int(ep.Ifindex)] = true
		}
	}

	for _, l := range links {
		a := l.Attrs()
		header, known := linkHeaders[a.EncapType]
		hasAddress := l.hasGlobalAddress()
		// A pod's veth gets programs of its own. Both ends of cilium_host are in this namespace.
		mayLeadToPod := l.Type() == "veth" && (!hasAddress || a.NetNsID >= 0)

		switch {
		case covered[a.Index]:
		case a.RawFlags&unix.IFF_LOOPBACK != 0:
			programs[a.Index] = plain
		case !reachesStack(l, links):
		case !known && hasPolicy && hasAddress:
			problems = append(problems, problem.New(problem.Datapath,
				"the host firewall does not cover interface %s, whose type %s Causeway cannot read",
				a.Name, a.EncapType).
				Fix("filter it with nftables").
				About(problem.Object, a.Name).
				Degrading())
		case known && header == noHeader: // The default route may lead there, so it is always guarded.
			programs[a.Index] = programPair{d.otherLinks.ToLinkL3, d.otherLinks.FromLinkL3}
		case known && (hasPolicy || d.guardedHost):
			programs[a.Index] = programPair{d.otherLinks.ToLink, d.otherLinks.FromLink}
		case known && !mayLeadToPod:
			programs[a.Index] = plain
		}
	}
	return programs, problems, err
}
