package peering

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
)

// This file has the rules for allocating aliases. It does no I/O.

// DefaultAliases lists the default alias pool CIDRs, in allocation order. From
// 100.64.0.0/10 (RFC 6598) it excludes 100.96.0.0/13, which contains the DNS
// servers of Alibaba Cloud and Tailscale.
var DefaultAliases = []netip.Prefix{
	netip.MustParsePrefix("100.104.0.0/13"), netip.MustParsePrefix("100.112.0.0/12"), vpcSubnets,
	netip.MustParsePrefix("fdca:5e00::/24"),
}

// vpcSubnets is the part of the default pool that VPCs commonly use, for example
// with EKS custom networking.
var vpcSubnets = netip.MustParsePrefix("100.64.0.0/11")

// maxAliases limits one peer's aliases, so that ever-growing CIDRs cannot fill
// its record.
const maxAliases = 64

// Network is a CIDR in use outside the mesh.
type Network struct {
	Range netip.Prefix
	// Use describes how the CIDR is used, such as by a route on a node's
	// interface.
	Use string
	// Pods marks a route of Cilium's ClusterMesh. A peer's real IPs may overlap it, but no alias.
	Pods bool `json:",omitempty"`
	// Attached marks a network of a joined host. No CIDR of a peer may hide it, on any path.
	Attached bool `json:",omitempty"`
}

// addressPlan describes the addresses in use in this cluster, apart from those
// of the peer that needs aliases.
type addressPlan struct {
	self identity.ClusterInfo
	// others are the other peers.
	others []Peer
	// pool holds the CIDRs for aliases. No alias may overlap one of networks.
	pool     []netip.Prefix
	networks []Network
	// local is the subset of networks that this cluster uses.
	local []Network
	// machines has IPs of the peer's nodes.
	machines []netip.Addr
}

// hides reports whether a new CIDR of a peer in another network would capture
// traffic to a local network. The two were numbered without regard to each other.
func (p *addressPlan) hides(before Peer, part netip.Prefix) bool {
	if !before.Path.Indirect() || (before.State == Connected && overlapsAny(part, before.Cluster.Ranges())) {
		return false
	}
	return slices.ContainsFunc(p.local, func(n Network) bool { return n.Range.Overlaps(part) })
}

// usablePool returns the CIDRs for new aliases. A cluster that is routed by address
// does not know its VPC's subnets, so an alias in vpcSubnets could hide machines.
func (p *addressPlan) usablePool() []netip.Prefix {
	pool := slices.Clone(p.pool)
	if p.self.ByAddress() && slices.Equal(pool, DefaultAliases) {
		return slices.DeleteFunc(pool, vpcSubnets.Overlaps)
	}
	return pool
}

// taken returns the CIDRs used locally by this cluster, its hosts and the other peers.
func (p *addressPlan) taken() []netip.Prefix {
	all := p.self.Ranges()
	for _, other := range p.others {
		all = append(all, other.localRanges()...)
	}
	for _, n := range p.local {
		if n.Attached {
			all = append(all, n.Range)
		}
	}
	return all
}

// localRanges returns the CIDRs that the peer occupies in this cluster.
func (p *Peer) localRanges() []netip.Prefix {
	all := slices.Concat(p.Aliases.LocalRanges(p.Cluster.Ranges()), p.RealIPs.Reserved())
	for _, a := range p.Aliases {
		all = append(all, a.Local) // the whole alias, even if the real CIDR has shrunk
	}
	return all
}

// choose returns the aliases for a peer whose current CIDRs are in now.
// Existing aliases are kept, unless this cluster's own CIDRs have grown over
// them. A CIDR needs an alias if it is taken, if it hides a local network, or
// if either cluster is routed by address and it has no real IPs.
func (p *addressPlan) choose(before Peer, now identity.ClusterInfo) (aliases identity.Aliases, err error) {
	taken, always, limit := p.taken(), p.self.AliasesAll(now), maxAliases
	if now.ByAddress() {
		limit += identity.MaxPodRanges
	}
	for _, a := range before.Aliases {
		needsAlias := !a.Local.IsValid() && overlapsAny(a.Real, now.PodCIDRs)
		// A discovered CIDR is missing only after an etcd restore, and will
		// return.
		if (now.ByAddress() || overlapsAny(a.Real, now.Ranges())) && !overlapsAny(a.Local, taken) && !needsAlias {
			aliases, taken = append(aliases, a), append(taken, a.Local)
		}
	}
	aliased := aliases.RealRanges()
	avoided := slices.Concat(now.Ranges(), before.RealIPs.Reserved())
	if before.RealIPs.Preferred {
		now = before.RealIPs.Aliased(now)
	}
	for i, whole := range now.Ranges() {
		for _, part := range identity.SplitRange(whole, slices.Concat(aliased, before.Cluster.Ranges())) {
			if overlapsAny(part, aliased) || (!always && !overlapsAny(part, taken) && !p.hides(before, part)) {
				continue
			}
			local, err := p.allocate(now, part, i < len(now.PodCIDRs), slices.Concat(taken, avoided))
			if err != nil {
				return nil, err
			}
			aliases, taken = append(aliases, identity.Alias{Real: part, Local: local}), append(taken, local)
			if len(aliases) > limit {
				return nil, fmt.Errorf(
					"cluster %s would need more than %d aliases: disconnect and reconnect it to get one alias per CIDR",
					now.Name, limit)
			}
		}
	}
	return aliases, nil
}

// wideServices is the prefix length below which an IPv4 service CIDR gets an
// alias only if as much space remains afterwards. kubeadm's default is a /12,
// and a few of those would leave no space for pods. Clients reach a global
// service at its local cluster IP anyway.
const wideServices = 16

// allocate allocates an alias for one of a cluster's CIDRs.
func (p *addressPlan) allocate(
	of identity.ClusterInfo, real netip.Prefix, pods bool, taken []netip.Prefix,
) (netip.Prefix, error) {
	local := p.free(real, taken)
	if !pods && real.Addr().Is4() && real.Bits() < wideServices {
		if !p.free(real, append(taken, local)).IsValid() {
			return netip.Prefix{}, nil
		}
	}
	if !local.IsValid() {
		return local, p.poolExhausted(of.Name, real)
	}
	return local, nil
}

// free returns the pool's first free CIDR with the family and size of like, or
// an invalid prefix if there is none.
func (p *addressPlan) free(like netip.Prefix, taken []netip.Prefix) netip.Prefix {
	taken = slices.Concat(taken, identity.MeshTunnelRanges)
	for _, n := range p.networks {
		taken = append(taken, n.Range)
	}
	for _, pool := range p.usablePool() {
		if pool.Addr().Is4() != like.Addr().Is4() {
			continue
		}
		for _, part := range identity.SplitRange(pool, taken) {
			if part.Bits() <= like.Bits() && !overlapsAny(part, taken) {
				return netip.PrefixFrom(part.Addr(), like.Bits())
			}
		}
	}
	return netip.Prefix{}
}

// poolExhausted returns the error for a full pool, naming networks outside the mesh
// that occupy it.
func (p *addressPlan) poolExhausted(cluster string, real netip.Prefix) error {
	pool := slices.DeleteFunc(p.usablePool(), func(q netip.Prefix) bool { return q.Addr().Is4() != real.Addr().Is4() })
	networks := slices.DeleteFunc(slices.Clone(p.networks), func(n Network) bool { return !overlapsAny(n.Range, pool) })
	slices.SortStableFunc(networks, func(a, b Network) int { return cmp.Compare(a.Range.Bits(), b.Range.Bits()) })
	var uses strings.Builder
	for _, n := range networks[:min(len(networks), 2)] {
		fmt.Fprintf(&uses, ", and %s is in use (%s)", n.Range, n.Use)
	}
	return fmt.Errorf("%s has no free /%d for the alias of %s's %s: "+
		"add an unused CIDR to peering.aliases of %[1]s (clustermesh upgrade --aliases); the pool is %[5]v%[6]s",
		p.self.Name, real.Bits(), cluster, real, pool, uses.String())
}

func overlapsAny(p netip.Prefix, others []netip.Prefix) bool {
	return slices.ContainsFunc(others, p.Overlaps)
}
