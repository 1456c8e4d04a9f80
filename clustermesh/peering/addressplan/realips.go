package addressplan

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/internal/helmvalues"
)

// PodIPs selects the addresses of a peer's pods.
type PodIPs string

// The values of PodIPs.
const (
	PodIPsReal  PodIPs = "real"
	PodIPsAlias PodIPs = "alias"
)

// This file has the rules for identity.RealIPs.

// realIPsObstacle returns why two clusters cannot use any real pod IPs, or "".
func realIPsObstacle(a, b identity.ClusterInfo) string {
	for _, c := range []identity.ClusterInfo{a, b} {
		if len(c.KnownPodCIDRs()) == 0 {
			return fmt.Sprintf("the pod CIDRs of %s are not known: declare them there with "+
				"%v, or podCIDRs in Helm or the agents' configuration", c.Name, helmvalues.Option("pod-cidr", ""))
		}
	}
	apart := func(p netip.Prefix) bool { return !records.OverlapsAny(p, a.KnownPodCIDRs()) }
	if !slices.ContainsFunc(b.KnownPodCIDRs(), apart) {
		return fmt.Sprintf("the pod CIDRs of %s %v and %s %v overlap: give their pods separate CIDRs",
			a.Name, a.KnownPodCIDRs(), b.Name, b.KnownPodCIDRs())
	}
	return ""
}

// optedOut returns why a new connection gets no real IPs even if it could, or "".
func optedOut(a, b identity.ClusterInfo) string {
	for _, c := range []identity.ClusterInfo{a, b} {
		if slices.Contains(c.Capabilities, identity.CapabilityPrefersAliases) {
			return c.Name + " has the option aliasPodIPs"
		}
	}
	return ""
}

// userOf returns the cluster that uses a part of a peer's CIDR here, or "".
func (p *Plan) userOf(cidr netip.Prefix, peer records.Peer, now identity.ClusterInfo) string {
	own := slices.Concat(p.Self.KnownPodCIDRs(), p.Self.ServiceCIDRs)
	if !now.ByAddress() { // Its CIDRs are routed as a whole.
		own = append(own, p.Self.PodCIDRs...)
	}
	if records.OverlapsAny(cidr, own) {
		return p.Self.Name
	}
	for _, other := range p.Others {
		if records.OverlapsAny(cidr, other.LocalRanges()) {
			return other.Name()
		}
	}
	for _, a := range slices.Concat(peer.Aliases, peer.RealIPs.Spare) {
		if a.Local.Overlaps(cidr) {
			return now.Name
		}
	}
	return ""
}

// hiddenBy returns a network whose machines may have the same IPs as a peer's pods.
// With force, it returns only a node that would certainly be cut off.
func (p *Plan) hiddenBy(cidr netip.Prefix, peer records.Peer, now identity.ClusterInfo, force bool) (Network, bool) {
	// If its nodes are among its pods, one VPC assigns all addresses there.
	vpc := slices.ContainsFunc(p.Machines, func(a netip.Addr) bool {
		return records.OverlapsAny(netip.PrefixFrom(a, a.BitLen()), now.DeclaredCIDRs)
	})
	for _, n := range p.Local {
		hidden := n.Range.Overlaps(cidr) && !(n.Pods && (now.ByAddress() || slices.Contains(p.Machines, n.Via)))
		switch {
		case force:
			hidden = hidden && !now.ByAddress() && n.Range.IsSingleIP() && !n.Reached
		case now.ByAddress() && !peer.Path.Indirect():
			// A wider network that has the peer's nodes is one that the clusters share.
			shared := n.Assumed || slices.ContainsFunc(p.Machines, n.Range.Contains)
			hidden = hidden && !vpc && (n.Range.Bits() >= cidr.Bits() || !shared)
		}
		if hidden {
			return n, true
		}
	}
	for _, other := range p.Others {
		known := other.Cluster.KnownPodCIDRs()
		if i := slices.IndexFunc(known, cidr.Overlaps); i >= 0 && !force {
			return Network{Range: known[i], Use: "cluster " + other.Name() + " has pods in it"}, true
		}
	}
	if !force && p.isOfInternet(cidr) {
		return Network{Range: cidr, Use: "it is public"}, true
	}
	return Network{}, false
}

// acceptable returns those of a peer's CIDRs that can have real IPs, and the reason
// for each of the others.
func (p *Plan) acceptable(
	cidrs []netip.Prefix, peer records.Peer, now identity.ClusterInfo, force bool,
) (accepted []netip.Prefix, rejected []string) {
	for _, cidr := range cidrs {
		if user := p.userOf(cidr, peer, now); user != "" {
			rejected = append(rejected, fmt.Sprintf("%s of %s overlaps a CIDR or alias of %s", cidr, now.Name, user))
		} else if n, hides := p.hiddenBy(cidr, peer, now, force); hides {
			why := fmt.Sprintf("%s of %s overlaps %s (%s)", cidr, now.Name, n.Range, n.Use)
			if _, always := p.hiddenBy(cidr, peer, now, true); !always {
				why += ", which set-pod-ips accepts only with --force"
			}
			rejected = append(rejected, why)
		} else {
			accepted = append(accepted, cidr)
		}
	}
	return accepted, rejected
}

// Allocation is the result of an Plan.
type Allocation struct {
	Aliases identity.Aliases
	Real    identity.RealIPs
	// Rejected explains why pod CIDRs have got no real IPs.
	Rejected []string
	// Obstacles explains the aliases of CIDRs that overlap no other cluster's.
	Obstacles map[netip.Prefix]string
}

// WantsRealIPs is the RealIPs of a new record. assign fills in the CIDRs.
var WantsRealIPs = identity.RealIPs{Preferred: true}

// Assign returns the real IPs and aliases for a peer's current CIDRs. Only a joining
// peer gains real IPs, so that none can take more than an administrator has accepted.
func (p *Plan) Assign(peer records.Peer, now identity.ClusterInfo) (a Allocation, err error) {
	p.recognizeRoutes(peer, now)

	real := &peer.RealIPs
	switch why := cmp.Or(realIPsObstacle(p.Self, now), optedOut(p.Self, now)); {
	case !p.Self.AliasesAll(now):
		*real = identity.RealIPs{}
	case peer.State == records.Connected || !real.Preferred:
		real.CIDRs = slices.DeleteFunc(slices.Clone(real.CIDRs), func(cidr netip.Prefix) bool {
			return p.userOf(cidr, peer, now) != ""
		})
	case len(real.CIDRs) > 0: // A renewal, or another path.
		real.CIDRs, a.Rejected = p.acceptable(real.CIDRs, peer, now, len(peer.Aliases) == 0)
	case why != "":
		*real, a.Rejected = identity.RealIPs{}, []string{why}
	case len(peer.Aliases) == 0:
		real.CIDRs, a.Rejected = p.acceptable(now.KnownPodCIDRs(), peer, now, false)
	}
	spare, needed := real.Partition(real.Spare, now)
	real.Spare = slices.DeleteFunc(spare, func(a identity.Alias) bool {
		return records.OverlapsAny(a.Local, p.Self.Ranges())
	})
	peer.Aliases, a.Real = slices.Concat(peer.Aliases, needed), *real
	a.Aliases, err = p.Choose(peer, now)

	a.Obstacles = map[netip.Prefix]string{}
	taken := p.taken()
	for _, alias := range a.Aliases {
		if !records.OverlapsAny(alias.Real, taken) {
			a.Obstacles[alias.Real] = p.obstacle(peer, alias.Real)
		}
	}
	return a, err
}

// Prepare makes a peer's pods work at the addresses of a mode too. It returns the
// reasons for the CIDRs that cannot.
func (p *Plan) Prepare(peer *records.Peer, mode PodIPs, force bool) (rejected []string, _ error) {
	real := &peer.RealIPs
	now := peer.Cluster
	p.recognizeRoutes(*peer, now)

	if len(real.Dual(peer.Aliases, now)) == 0 {
		real.WasReal = mode == PodIPsAlias && len(real.CIDRs) > 0
	}
	if mode == PodIPsAlias {
		after := *peer
		Prefer(&after, PodIPsAlias)
		all, err := p.Choose(after, now)
		real.Spare, _ = real.Partition(slices.DeleteFunc(all, func(a identity.Alias) bool {
			return slices.Contains(peer.Aliases, a)
		}), now)
		return nil, err
	}
	if why := realIPsObstacle(p.Self, now); why != "" {
		return nil, fmt.Errorf("cannot use real pod IPs: %s", why)
	}
	added, rejected := p.acceptable(real.Outside(now.KnownPodCIDRs()), *peer, now, force)
	real.CIDRs = slices.Concat(real.CIDRs, added)
	if len(real.CIDRs) == 0 {
		return nil, fmt.Errorf("cannot use real pod IPs: %s", strings.Join(rejected, "; "))
	}
	return rejected, nil
}

// Prefer makes Services, DNS and new connections use the addresses of a mode.
func Prefer(p *records.Peer, mode PodIPs) {
	p.Aliases = slices.Concat(p.Aliases, p.RealIPs.Spare)
	p.RealIPs.Spare = nil
	p.RealIPs.Preferred = mode == PodIPsReal
	if p.RealIPs.Preferred {
		p.RealIPs.Spare, p.Aliases = p.RealIPs.Partition(p.Aliases, p.Cluster)
	}
}

// FinishSwitch removes the addresses that are not preferred.
func FinishSwitch(p *records.Peer) {
	p.RealIPs.Spare = nil
	p.RealIPs.WasReal = false
	if !p.RealIPs.Preferred {
		p.RealIPs.CIDRs = nil
	}
}
