package clustermesh

import (
	"fmt"
	"net/netip"

	"causeway/identity"
	"causeway/lb"
)

// A peer's entries contain its real addresses, and the tables contain their
// aliases. An entry is translated first, and then validated against the
// existing rows.

// aliases returns the aliases with which the cluster entry was accepted.
func (sc *clusterScope) aliases() identity.Aliases {
	if as := sc.aliasList.Load(); as != nil {
		return *as
	}
	return nil
}

// localAddress translates an address in an entry to the address used locally. It
// rejects an address that is itself an alias, because two entries would then
// map to one row.
func (sc *clusterScope) localAddress(real netip.Addr) (netip.Addr, error) {
	as := sc.aliases()
	local := as.Local(real)
	if of, taken := as.Real(real); taken && local == real {
		return local, fmt.Errorf("address %s does not belong to cluster %s: it is the alias of that cluster's %s",
			real, sc.cfg.Cluster, of)
	}
	return local, nil
}

// addressKey returns the addresses table's key for an IP from an etcd key.
func (sc *clusterScope) addressKey(text string) (string, error) {
	ip, err := netip.ParseAddr(text)
	if err == nil {
		ip, err = sc.localAddress(ip)
	}
	address := identity.Address{Cluster: sc.cfg.Cluster, Prefix: netip.PrefixFrom(ip, ip.BitLen())}
	return sc.cfg.Tables.Addresses.Key(address), err
}

func (sc *clusterScope) translateNode(n identity.Node) (identity.Node, error) {
	n.ClusterID = sc.localID(n.ClusterID)
	n.IDAlias = sc.cfg.IDAlias
	real := identity.Channel{
		Cluster: sc.cfg.Cluster, ID: sc.cfg.ID, PodCIDRs: sc.info.PodCIDRs,
		ByAddress: sc.info.ByAddress(),
	}
	if err := real.CheckNode(n); err != nil {
		return n, err
	}
	return sc.aliases().LocalNode(n)
}

func (sc *clusterScope) translateAddress(a *identity.Address) error {
	a.ClusterID, a.Identity = sc.localID(a.ClusterID), sc.localIdentity(a.Identity)
	local, err := sc.localAddress(a.Prefix.Addr())
	a.Prefix = netip.PrefixFrom(local, a.Prefix.Bits())
	return err
}

// translateService translates cluster IPs, and omits those without a local
// equivalent. For a peer that is fully aliased or in another network, it also
// omits those outside the peer's service CIDRs, which may be other machines'
// addresses.
func (sc *clusterScope) translateService(s *lb.Service) error {
	kept := s.ClusterIPs[:0]
	for _, ip := range s.ClusterIPs {
		local, err := sc.localAddress(ip)
		if err != nil {
			return err
		}
		if local.IsValid() && ((!sc.fullyAliased() && !sc.cfg.Path.Indirect()) || inRanges(sc.info.ServiceCIDRs, ip)) {
			kept = append(kept, local)
		}
	}

	s.ClusterIPs = kept
	if !sc.local {
		s.Slices = nil // Their addresses are in the peer's network.
	}
	return nil
}

func (sc *clusterScope) translateSlice(s *lb.Slice) error {
	s.ClusterID = sc.localOwner(s.ClusterID)
	for i := range s.Backends {
		b := &s.Backends[i]
		local, err := sc.localAddress(b.Address)
		if err != nil {
			return err
		}
		if local != b.Address {
			b.Address, b.Real = local, b.Address
		}
	}
	return nil
}
