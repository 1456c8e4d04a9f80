package identity

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"causeway/internal/iprange"
)

// Alias maps a peer's CIDR to a local substitute, because it overlaps a CIDR of
// this cluster or another peer. Host bits are preserved: with 10.244.0.0/16
// aliased to 244.0.0.0/16, the peer's 10.244.1.7 is 244.0.1.7 locally. The
// peer is unaware of the alias.
type Alias struct {
	Real netip.Prefix `json:"real"`
	// Local is the alias CIDR, the same size as Real. It is invalid for a
	// service CIDR that did not fit in the alias pool, whose addresses are then
	// not used locally.
	Local netip.Prefix `json:"local,omitzero"`
}

func (a Alias) String() string {
	if !a.Local.IsValid() {
		return a.Real.String() + " has no alias"
	}
	return fmt.Sprintf("%s is %s", a.Real, a.Local)
}

// Aliases holds one peer's aliases. Neither their real CIDRs nor their alias
// CIDRs overlap.
type Aliases []Alias

func (as Aliases) String() string {
	parts := make([]string, len(as))
	for i, a := range as {
		parts[i] = a.String()
	}
	return strings.Join(parts, ", ")
}

// Local translates a peer's IP to its alias IP. It returns the IP unchanged if
// no alias covers it, and the zero Addr if the covering alias has no Local
// CIDR.
func (as Aliases) Local(real netip.Addr) netip.Addr {
	for _, a := range as {
		if a.Real.Contains(real) {
			return withHostBits(a.Local, real)
		}
	}
	return real
}

// Real translates an alias IP to the peer's real IP. It returns false if local
// is not an alias IP.
func (as Aliases) Real(local netip.Addr) (real netip.Addr, ok bool) {
	for _, a := range as {
		if a.Local.Contains(local) {
			return withHostBits(a.Real, local), true
		}
	}
	return netip.Addr{}, false
}

// LocalRanges translates a peer's CIDRs to the CIDRs used locally. A partially
// aliased CIDR is split.
func (as Aliases) LocalRanges(real []netip.Prefix) (local []netip.Prefix) {
	if len(as) == 0 {
		return real
	}
	for _, p := range real {
		for _, part := range SplitRange(p, as.RealRanges()) {
			if first := as.Local(part.Addr()); first.IsValid() {
				local = append(local, netip.PrefixFrom(first, part.Bits()))
			}
		}
	}
	return local
}

// RealRanges returns the real CIDRs that have aliases.
func (as Aliases) RealRanges() []netip.Prefix {
	real := make([]netip.Prefix, len(as))
	for i, a := range as {
		real[i] = a.Real
	}
	return real
}

// LocalCluster returns c with the aliases applied to its CIDRs.
func (as Aliases) LocalCluster(c ClusterInfo) ClusterInfo {
	c.PodCIDRs, c.ServiceCIDRs = as.LocalRanges(c.PodCIDRs), as.LocalRanges(c.ServiceCIDRs)
	return c
}

// LocalNode returns n with the aliases applied to its pod CIDRs. It fails if a
// CIDR is only partially aliased.
func (as Aliases) LocalNode(n Node) (Node, error) {
	local := as.LocalRanges(n.PodCIDRs)
	if !slices.EqualFunc(local, n.PodCIDRs, func(l, r netip.Prefix) bool { return l.Bits() == r.Bits() }) {
		return n, fmt.Errorf(
			"node entry %s: only some of its pod CIDRs %v have an alias; disconnect and reconnect the clusters",
			n.NodeName(), n.PodCIDRs)
	}
	if !slices.Equal(local, n.PodCIDRs) {
		n.PodCIDRs, n.RealPodCIDRs = local, n.PodCIDRs
	}
	return n, nil
}

// Ranges returns the cluster's pod CIDRs followed by its service CIDRs.
func (c ClusterInfo) Ranges() []netip.Prefix { return slices.Concat(c.PodCIDRs, c.ServiceCIDRs) }

// withHostBits returns the address in p that has the host bits of a.
func withHostBits(p netip.Prefix, a netip.Addr) netip.Addr {
	if !p.IsValid() {
		return netip.Addr{}
	}
	network := p.Addr().AsSlice()
	moved := a.AsSlice()
	whole := copy(moved, network[:p.Bits()/8])
	if whole < len(moved) {
		moved[whole] = network[whole] | moved[whole]&(0xff>>(p.Bits()%8))
	}
	a, _ = netip.AddrFromSlice(moved)
	return a
}

// SplitRange splits p into the fewest CIDRs such that each lies entirely inside
// or outside every CIDR in by. The result is sorted.
func SplitRange(p netip.Prefix, by []netip.Prefix) []netip.Prefix {
	var inside []netip.Prefix
	for _, q := range by {
		if q.Bits() > p.Bits() && p.Contains(q.Addr()) {
			inside = append(inside, q)
		}
	}
	if len(inside) == 0 {
		return []netip.Prefix{p}
	}
	raw := p.Addr().AsSlice()
	raw[p.Bits()/8] |= 0x80 >> (p.Bits() % 8)
	upper, _ := netip.AddrFromSlice(raw)
	return append(SplitRange(netip.PrefixFrom(p.Addr(), p.Bits()+1), inside),
		SplitRange(netip.PrefixFrom(upper, p.Bits()+1), inside)...)
}

// CheckAliasPool validates the CIDRs from which aliases are allocated.
func CheckAliasPool(pool []netip.Prefix) error {
	for i, p := range pool {
		first := p
		if p.Addr().Is6() && p == p.Masked() && p.Bits() >= 8 {
			// A pool may be wider than the CIDRs that it aliases.
			first = netip.PrefixFrom(p.Addr(), max(p.Bits(), widestIPv6))
		}
		reserved := p == p.Masked() && iprange.Contains(AliasCIDR, p)
		if err := checkPrefix(first); err != nil && !reserved {
			return err
		}
		if j := slices.IndexFunc(pool[:i], p.Overlaps); j >= 0 {
			return fmt.Errorf("%s and %s overlap: remove one", pool[j], p)
		}
	}
	return nil
}
