package identity

import (
	"net/netip"
	"slices"

	"causeway/internal/iprange"
)

const (
	// CapabilityRealIPs indicates that all of a cluster's nodes support RealIPs.
	CapabilityRealIPs = "real-ips"
	// CapabilityPrefersAliases marks a cluster whose new connections get none.
	CapabilityPrefersAliases = "prefers-aliases"
)

// KnownPodCIDRs returns the pod CIDRs that are configured, and not just inferred
// from pods' addresses.
func (c ClusterInfo) KnownPodCIDRs() []netip.Prefix {
	if c.ByAddress() {
		return c.DeclaredCIDRs
	}
	return c.PodCIDRs
}

// RealIPs has a connection's exceptions to [ClusterInfo.AliasesAll]. Packets in the
// tunnel always have real IPs, so each of the two clusters has its own.
//
// A part of CIDRs that also has an alias, in the peer's Aliases or in Spare, works
// at both addresses. That lets a connection switch without losing traffic.
type RealIPs struct {
	// CIDRs are where the peer's pods may use their real IPs here. Only this
	// cluster extends them.
	CIDRs []netip.Prefix `json:"cidrs,omitempty"`
	// Preferred means that new pod ranges within CIDRs get no alias.
	Preferred bool `json:"preferred,omitempty"`
	// Spare has aliases that work, but that Services and DNS do not return.
	Spare Aliases `json:"spare,omitempty"`
	// WasReal is true if the real IPs worked before the aliases did.
	WasReal bool `json:"wasReal,omitempty"`
}

// Equal reports whether all fields are equal.
func (r RealIPs) Equal(other RealIPs) bool {
	return slices.Equal(r.CIDRs, other.CIDRs) && slices.Equal(r.Spare, other.Spare) &&
		r.Preferred == other.Preferred && r.WasReal == other.WasReal
}

// Covers reports whether all of p is within CIDRs.
func (r RealIPs) Covers(p netip.Prefix) bool { return iprange.AnyContains(r.CIDRs, p) }

// Reserved returns the CIDRs that no other cluster may use here.
func (r RealIPs) Reserved() []netip.Prefix {
	all := slices.Clone(r.CIDRs)
	for _, a := range r.Spare {
		all = append(all, a.Local)
	}
	return all
}

// Outside returns the parts of cidrs that are not within CIDRs.
func (r RealIPs) Outside(cidrs []netip.Prefix) (parts []netip.Prefix) {
	for _, p := range cidrs {
		parts = append(parts, slices.DeleteFunc(SplitRange(p, r.CIDRs), r.Covers)...)
	}
	return parts
}

// Aliased returns c with only the CIDRs that need an alias.
func (r RealIPs) Aliased(c ClusterInfo) ClusterInfo {
	c.PodCIDRs = r.Outside(c.PodCIDRs)
	return c
}

// Partition splits a cluster's aliases into those of pods within CIDRs, and the rest.
func (r RealIPs) Partition(aliases Aliases, of ClusterInfo) (inside, rest Aliases) {
	for _, a := range aliases {
		if !a.Local.IsValid() || slices.ContainsFunc(of.ServiceCIDRs, a.Real.Overlaps) {
			rest = append(rest, a)
			continue
		}
		for _, part := range (Aliases{a}).Pairs(SplitRange(a.Real, r.CIDRs)) {
			if r.Covers(part.Real) {
				inside = append(inside, part)
			} else {
				rest = append(rest, part)
			}
		}
	}
	return inside, rest
}

// Dual returns a cluster's CIDRs that work at two addresses, given its aliases.
func (r RealIPs) Dual(aliases Aliases, of ClusterInfo) (all DualRanges) {
	inside, _ := r.Partition(slices.Concat(aliases, r.Spare), of)
	for _, a := range inside {
		d := DualRange{Real: a.Real, Old: a.Local, New: a.Real}
		if r.WasReal {
			d.Old, d.New = d.New, d.Old
		}
		all = append(all, d)
	}
	return all
}

// DualRange is a peer's CIDR with two local equivalents. Connections that predate
// New use Old.
type DualRange struct{ Real, Old, New netip.Prefix }

// DualRanges holds one peer's, whose real CIDRs do not overlap.
type DualRanges []DualRange

// Within returns the entries for those of cidrs that are within one of ds.
func (ds DualRanges) Within(cidrs ...netip.Prefix) (parts DualRanges) {
	for _, d := range ds {
		for _, p := range cidrs {
			if iprange.Contains(d.Real, p) {
				parts = append(parts, DualRange{
					Real: p,
					Old:  netip.PrefixFrom(withHostBits(d.Old, p.Addr()), p.Bits()),
					New:  netip.PrefixFrom(withHostBits(d.New, p.Addr()), p.Bits()),
				})
			}
		}
	}
	return parts
}

// Locals returns both local CIDRs of each entry.
func (ds DualRanges) Locals() (all []netip.Prefix) {
	for _, d := range ds {
		all = append(all, d.Old, d.New)
	}
	return all
}

// DualAddress returns the two aliases of the node's IP, if they derive from a pod
// CIDR that is in Dual.
func (n *Node) DualAddress() DualRanges {
	single := func(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }
	for _, d := range n.Dual {
		if real := n.OwnAddress(); !n.Numbered() && d.Real.Addr().Is4() == real.Is4() {
			return DualRanges{{Real: single(real), Old: single(d.Old.Addr()), New: single(d.New.Addr())}}
		}
	}
	return nil
}

// DualAddress is Node.DualAddress of the tunnel's node.
func (t *Tunnel) DualAddress() DualRanges {
	n := Node{Address: t.Address, RealAddress: t.RealAddress, Number: t.Number, Dual: t.Dual}
	return n.DualAddress()
}
