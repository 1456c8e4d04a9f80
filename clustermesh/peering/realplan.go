package peering

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/internal/helmvalues"
)

// This file has the rules for identity.RealIPs. It does no I/O.

// realIPsObstacle returns why two clusters cannot use any real pod IPs, or "".
func realIPsObstacle(a, b identity.ClusterInfo) string {
	for _, c := range []identity.ClusterInfo{a, b} {
		if len(c.KnownPodCIDRs()) == 0 {
			return fmt.Sprintf("the pod CIDRs of %s are not known: declare them there with "+
				"%v, or podCIDRs in Helm or the agents' configuration", c.Name, helmvalues.Option("pod-cidr", ""))
		}
	}
	if !slices.ContainsFunc(b.KnownPodCIDRs(), func(p netip.Prefix) bool { return !overlapsAny(p, a.KnownPodCIDRs()) }) {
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
func (p *addressPlan) userOf(cidr netip.Prefix, peer Peer, now identity.ClusterInfo) string {
	own := slices.Concat(p.self.KnownPodCIDRs(), p.self.ServiceCIDRs)
	if !now.ByAddress() { // Its CIDRs are routed as a whole.
		own = append(own, p.self.PodCIDRs...)
	}
	if overlapsAny(cidr, own) {
		return p.self.Name
	}
	for _, other := range p.others {
		if overlapsAny(cidr, other.localRanges()) {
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
func (p *addressPlan) hiddenBy(cidr netip.Prefix, peer Peer, now identity.ClusterInfo, force bool) (Network, bool) {
	// If its nodes are among its pods, one VPC assigns all addresses there.
	vpc := slices.ContainsFunc(p.machines, func(a netip.Addr) bool {
		return overlapsAny(netip.PrefixFrom(a, a.BitLen()), now.DeclaredCIDRs)
	})
	for _, n := range p.local {
		hidden := n.Range.Overlaps(cidr) && !(n.Pods && (now.ByAddress() || slices.Contains(p.machines, n.Via)))
		switch {
		case force:
			hidden = hidden && !now.ByAddress() && n.Range.IsSingleIP() && !n.Reached
		case now.ByAddress() && !peer.Path.Indirect():
			// A wider network that has the peer's nodes is one that the clusters share.
			shared := n.Assumed || slices.ContainsFunc(p.machines, n.Range.Contains)
			hidden = hidden && !vpc && (n.Range.Bits() >= cidr.Bits() || !shared)
		}
		if hidden {
			return n, true
		}
	}
	for _, other := range p.others {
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
func (p *addressPlan) acceptable(
	cidrs []netip.Prefix, peer Peer, now identity.ClusterInfo, force bool,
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

// allocation is the result of an addressPlan.
type allocation struct {
	aliases identity.Aliases
	real    identity.RealIPs
	// rejected explains why pod CIDRs have got no real IPs.
	rejected []string
	// obstacles explains the aliases of CIDRs that overlap no other cluster's.
	obstacles map[netip.Prefix]string
}

// wantsRealIPs is the RealIPs of a new record. assign fills in the CIDRs.
var wantsRealIPs = identity.RealIPs{Preferred: true}

// assign returns the real IPs and aliases for a peer's current CIDRs. Only a joining
// peer gains real IPs, so that none can take more than an administrator has accepted.
func (p *addressPlan) assign(peer Peer, now identity.ClusterInfo) (a allocation, err error) {
	p.recognizeRoutes(peer, now)

	real := &peer.RealIPs
	switch why := cmp.Or(realIPsObstacle(p.self, now), optedOut(p.self, now)); {
	case !p.self.AliasesAll(now):
		*real = identity.RealIPs{}
	case peer.State == Connected || !real.Preferred:
		real.CIDRs = slices.DeleteFunc(slices.Clone(real.CIDRs), func(cidr netip.Prefix) bool {
			return p.userOf(cidr, peer, now) != ""
		})
	case len(real.CIDRs) > 0: // A renewal, or another path.
		real.CIDRs, a.rejected = p.acceptable(real.CIDRs, peer, now, len(peer.Aliases) == 0)
	case why != "":
		*real, a.rejected = identity.RealIPs{}, []string{why}
	case len(peer.Aliases) == 0:
		real.CIDRs, a.rejected = p.acceptable(now.KnownPodCIDRs(), peer, now, false)
	}
	spare, needed := real.Partition(real.Spare, now)
	real.Spare = slices.DeleteFunc(spare, func(a identity.Alias) bool { return overlapsAny(a.Local, p.self.Ranges()) })
	peer.Aliases, a.real = slices.Concat(peer.Aliases, needed), *real
	a.aliases, err = p.choose(peer, now)

	a.obstacles = map[netip.Prefix]string{}
	taken := p.taken()
	for _, alias := range a.aliases {
		if !overlapsAny(alias.Real, taken) {
			a.obstacles[alias.Real] = p.obstacle(peer, alias.Real)
		}
	}
	return a, err
}

// prepare makes a peer's pods work at the addresses of a mode too. It returns the
// reasons for the CIDRs that cannot.
func (p *addressPlan) prepare(peer *Peer, o PodIPOptions) (rejected []string, _ error) {
	real := &peer.RealIPs
	now := peer.Cluster
	p.recognizeRoutes(*peer, now)

	if len(real.Dual(peer.Aliases, now)) == 0 {
		real.WasReal = o.Mode == PodIPsAlias && len(real.CIDRs) > 0
	}
	if o.Mode == PodIPsAlias {
		after := *peer
		after.prefer(PodIPsAlias)
		all, err := p.choose(after, now)
		real.Spare, _ = real.Partition(slices.DeleteFunc(all, func(a identity.Alias) bool {
			return slices.Contains(peer.Aliases, a)
		}), now)
		return nil, err
	}
	if why := realIPsObstacle(p.self, now); why != "" {
		return nil, fmt.Errorf("cannot use real pod IPs: %s", why)
	}
	added, rejected := p.acceptable(real.Outside(now.KnownPodCIDRs()), *peer, now, o.Force)
	real.CIDRs = slices.Concat(real.CIDRs, added)
	if len(real.CIDRs) == 0 {
		return nil, fmt.Errorf("cannot use real pod IPs: %s", strings.Join(rejected, "; "))
	}
	return rejected, nil
}

// prefer makes Services, DNS and new connections use the addresses of a mode.
func (p *Peer) prefer(mode PodIPs) {
	p.Aliases = slices.Concat(p.Aliases, p.RealIPs.Spare)
	p.RealIPs.Spare = nil
	p.RealIPs.Preferred = mode == PodIPsReal
	if p.RealIPs.Preferred {
		p.RealIPs.Spare, p.Aliases = p.RealIPs.Partition(p.Aliases, p.Cluster)
	}
}

// finishSwitch removes the addresses that are not preferred.
func (p *Peer) finishSwitch() {
	p.RealIPs.Spare = nil
	p.RealIPs.WasReal = false
	if !p.RealIPs.Preferred {
		p.RealIPs.CIDRs = nil
	}
}
