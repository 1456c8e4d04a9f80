package identity

import "net/netip"

// AddressAliases returns the local names of an AddressAliased node's underlay IPs,
// as single-address CIDRs. The mesh routes those instead of the IPs, which may
// be any machine's in a shared network. The alias of a numbered node is next to
// its pod-side address, and that of another is the network address of its pod
// CIDR. It has none in a family without a pod CIDR, except for a stand-in.
func (n *Node) AddressAliases() (aliases Aliases) {
	if !n.AddressAliased {
		return nil
	}
	if n.RealAddress.IsValid() {
		return Aliases{{
			Real:  netip.PrefixFrom(n.RealAddress, n.RealAddress.BitLen()),
			Local: netip.PrefixFrom(n.Address, n.Address.BitLen()),
		}}
	}
	for _, real := range []netip.Addr{n.Address, n.OtherAddress} {
		if local := n.addressAlias(FamilyOf(real)); real.IsValid() && local.IsValid() {
			aliases = append(aliases, Alias{
				Real: netip.PrefixFrom(real, real.BitLen()), Local: netip.PrefixFrom(local, local.BitLen()),
			})
		}
	}
	return aliases
}

func (n *Node) addressAlias(family Family) netip.Addr {
	if n.Numbered() {
		above := Node{ClusterID: n.ClusterID, Number: n.Number + MaxNodeNumber + 1}
		return above.numberedAddress(family, true, 0)
	}
	for _, p := range n.PodCIDRs {
		if FamilyOf(p.Addr()) == family {
			return p.Masked().Addr()
		}
	}
	return netip.Addr{}
}

// AddressAliases returns the local names of the node's underlay IPs; see
// Node.AddressAliases.
func (t *Tunnel) AddressAliases() Aliases {
	n := t.node()
	n.Address = t.Address
	n.RealAddress = t.RealAddress
	n.OtherAddress = t.OtherAddress
	n.AddressAliased = t.AddressAliased
	return n.AddressAliases()
}
