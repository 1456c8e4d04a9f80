package identity

import (
	"net/netip"
	"slices"

	"causeway/internal/iprange"
)

// A cluster is routed by address if its nodes have no pod CIDRs: its CNI plugin
// may give any address to a pod on any node, and machines that are not pods may
// use the same subnets. Its PodCIDRs are then only the ranges that contain its
// pods. They grow as pods appear, and are never routed as a whole.

// CapabilityNoNodeCIDRs marks a cluster that is routed by address.
const CapabilityNoNodeCIDRs = "no-node-cidrs"

// MaxPodRanges limits the PodCIDRs of a cluster that is routed by address.
const MaxPodRanges = 256

// ByAddress reports whether the cluster is routed by address.
func (c ClusterInfo) ByAddress() bool { return slices.Contains(c.Capabilities, CapabilityNoNodeCIDRs) }

// AliasesAll reports whether two clusters see each other only through aliases,
// apart from their [RealIPs]. They do if either is routed by address: its network
// has other machines, whose addresses must never be routed into the mesh.
func (c ClusterInfo) AliasesAll(other ClusterInfo) bool {
	return c.Name != other.Name && (c.ByAddress() || other.ByAddress())
}

// Families returns the IP families of the cluster's service CIDRs, in order.
func (c ClusterInfo) Families() (families []Family) {
	for _, p := range c.ServiceCIDRs {
		families = append(families, FamilyOf(p.Addr()))
	}
	return families
}

// ByAddressCluster returns the initial description of a cluster that is routed
// by address, from its configuration. It omits pod CIDRs that are too large to
// alias whole. The parts of them that pods use are added by WithPodAddress.
func ByAddressCluster(c ClusterInfo) ClusterInfo {
	c.Capabilities = append(slices.Clip(c.Capabilities), CapabilityNoNodeCIDRs)
	c.DeclaredCIDRs = slices.DeleteFunc(slices.Clone(c.PodCIDRs), func(p netip.Prefix) bool {
		return slices.ContainsFunc(c.PodCIDRs, func(q netip.Prefix) bool { return q.Bits() < p.Bits() && q.Overlaps(p) })
	})
	c.PodCIDRs = slices.DeleteFunc(slices.Clone(c.PodCIDRs), func(p netip.Prefix) bool {
		return checkPrefix(p) == nil && p.Bits() < rangeBits(p.Addr(), 0)
	})
	return c
}

// rangeBits returns the prefix length of a new range, given the number of ranges
// of its family. Later IPv4 ranges are smaller, so that pods scattered over a /8
// cannot exhaust a peer's alias pool: MaxPodRanges add up to less than 13 /16s.
func rangeBits(a netip.Addr, existing int) int {
	switch {
	case a.Is6():
		return 48
	case existing < 8 && !containsAddr(ForwarderCIDRs, a):
		return 16
	case existing < 64:
		return 20
	}
	return 24
}

// WithPodAddress returns c with a pod CIDR that contains a, and false if there
// can be none. Existing ranges never change, because peers have aliased them.
func (c ClusterInfo) WithPodAddress(a netip.Addr) (ClusterInfo, bool) {
	if containsAddr(c.PodCIDRs, a) {
		return c, true
	}
	if !a.IsValid() || len(c.PodCIDRs) >= MaxPodRanges {
		return c, false
	}
	existing := 0
	taken := c.Ranges()
	for _, p := range c.PodCIDRs {
		if p.Addr().Is4() == a.Is4() {
			existing++
		}
	}
	for bits := rangeBits(a, existing); bits <= a.BitLen(); bits++ {
		p := netip.PrefixFrom(a, bits).Masked()
		if checkPrefix(p) == nil && !slices.ContainsFunc(taken, p.Overlaps) {
			c.PodCIDRs = append(slices.Clip(c.PodCIDRs), p)
			return c, true
		}
	}
	return c, false
}

// WithPodRanges returns c with those parts of ranges that it does not have yet,
// up to MaxPodRanges.
func (c ClusterInfo) WithPodRanges(ranges []netip.Prefix) ClusterInfo {
	for _, p := range ranges {
		taken := c.Ranges()
		for _, part := range SplitRange(p, taken) {
			if len(c.PodCIDRs) < MaxPodRanges && checkPrefix(part) == nil &&
				!slices.ContainsFunc(taken, part.Overlaps) {
				c.PodCIDRs = append(slices.Clip(c.PodCIDRs), part)
			}
		}
	}
	return c
}

// Pairs returns the parts of a cluster's CIDRs with their local equivalents.
// Local equals Real for a part without an alias.
func (as Aliases) Pairs(real []netip.Prefix) (pairs Aliases) {
	aliased := as.RealRanges()
	for _, p := range real {
		for _, part := range SplitRange(p, aliased) {
			if first := as.Local(part.Addr()); first.IsValid() {
				pairs = append(pairs, Alias{Real: part, Local: netip.PrefixFrom(first, part.Bits())})
			}
		}
	}
	return pairs
}

// Unaliased returns a part of the real CIDRs that no alias covers, if any.
func (as Aliases) Unaliased(real []netip.Prefix) (netip.Prefix, bool) {
	aliased := as.RealRanges()
	for _, p := range real {
		for _, part := range SplitRange(p, aliased) {
			if !iprange.AnyContains(aliased, part) {
				return part, true
			}
		}
	}
	return netip.Prefix{}, false
}
