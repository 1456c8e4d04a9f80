package peers

import (
	"net/netip"
	"slices"

	"causeway/clustermesh/peering/records"
	"causeway/internal/problem"
)

// A subnet or a VPN may arrive after a peer, on any node. That does not give the peer new
// addresses, which would break its connections on all nodes.

// Interfaces describes the node's network interfaces.
type Interfaces struct {
	Subnets []netip.Prefix
	// Filtered is the CIDR from which Tailscale drops packets, if the node runs it.
	Filtered netip.Prefix
}

// checkInterfaces keeps peers' cluster IPs out of the node's subnets, and describes the
// conflicts with pod CIDRs.
func (p *Peers) checkInterfaces(channels []*Channel) (problems problem.List) {
	if p.cfg.Interfaces == nil || (len(channels) == 0 && p.cfg.Attached == nil) {
		return nil
	}
	now, err := p.cfg.Interfaces()
	if err != nil {
		return nil // Without them there is no evidence.
	}
	if p.cfg.Claims.SetSubnets(now.Subnets) {
		p.cfg.SubnetsChanged()
	}

	if p.cfg.Attached != nil {
		problems = now.filters("this group", p.cfg.Claims.Self().PodCIDRs, "leave and join again, for other CIDRs")
		now.Subnets = nil // A joined host's subnets get the peer an alias.
	}
	for _, c := range channels {
		problems = append(problems, now.conflictsWith(c.Peer())...)
	}
	return problems
}

func (i Interfaces) conflictsWith(peer records.Peer) problem.List {
	pods := peer.Aliases.LocalRanges(peer.Cluster.PodCIDRs)
	reconnect := "disconnect and reconnect " + peer.Name() + ", for another alias"
	problems := i.filters("peer "+peer.Name(), pods, reconnect)
	if peer.Cluster.ByAddress() {
		return problems // Its pods' CIDRs are not routed.
	}

	for _, a := range peer.Aliases.Pairs(peer.Cluster.PodCIDRs) {
		if n := slices.IndexFunc(i.Subnets, a.Real.Overlaps); n >= 0 && a.Local == a.Real {
			problems = append(problems, problem.New(problem.AliasConflict,
				"the pod CIDR %s of peer %s hides addresses in this node's subnet %s",
				a.Real, peer.Name(), i.Subnets[n]).
				Fix("disconnect and reconnect %s, which gives it an alias", peer.Name()).
				About(problem.Object, a.Real))
		}
	}
	return problems
}

func (i Interfaces) filters(owner string, pods []netip.Prefix, remedy string) problem.List {
	n := slices.IndexFunc(pods, i.Filtered.Overlaps)
	if n < 0 {
		return nil
	}
	return problem.List{problem.New(problem.AliasConflict,
		"this node runs Tailscale, which by default drops packets from %s, so its processes and "+
			"proxies get no replies from %s of %s", i.Filtered, pods[n], owner).
		Fix("%s, or give the node Tailscale's attribute disable-linux-cgnat-drop-rule", remedy).
		About(problem.Object, pods[n])}
}

// Impairments describes the conflicts between this node's interfaces and pod CIDRs.
func (p *Peers) Impairments() problem.List { return p.interfaceConflicts.Problems() }
