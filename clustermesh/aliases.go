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
func (f *Follower) aliases() identity.Aliases {
	if as := f.renaming.Load(); as != nil {
		return *as
	}
	return nil
}

// localName translates an address in an entry to the address used locally. It
// rejects an address that is itself an alias, because two entries would then
// map to one row.
func (f *Follower) localName(real netip.Addr) (netip.Addr, error) {
	as := f.aliases()
	local := as.Local(real)
	if of, taken := as.Real(real); taken && local == real {
		return local, fmt.Errorf("address %s does not belong to cluster %s: it is the alias of that cluster's %s",
			real, f.Cluster, of)
	}
	return local, nil
}

// addressRow returns the addresses table's key for an IP from an etcd key.
func (f *Follower) addressRow(text string) (string, error) {
	ip, err := netip.ParseAddr(text)
	if err == nil {
		ip, err = f.localName(ip)
	}
	return f.Tables.Addresses.Key(identity.Address{Cluster: f.Cluster, Prefix: netip.PrefixFrom(ip, ip.BitLen())}), err
}

func (f *Follower) renameNode(n identity.Node) (identity.Node, error) {
	real := identity.Channel{Cluster: f.Cluster, ID: f.ID, PodCIDRs: f.info.PodCIDRs, ByAddress: f.info.ByAddress()}
	if err := real.CheckNode(n); err != nil {
		return n, err
	}
	return f.aliases().LocalNode(n)
}

func (f *Follower) renameAddress(a *identity.Address) error {
	local, err := f.localName(a.Prefix.Addr())
	a.Prefix = netip.PrefixFrom(local, a.Prefix.Bits())
	return err
}

// renameService translates cluster IPs, and omits those without a local
// equivalent. For a peer that is fully aliased or in another network, it also
// omits those outside the peer's service CIDRs, which may be other machines'
// addresses.
func (f *Follower) renameService(s *lb.Service) error {
	kept := s.ClusterIPs[:0]
	for _, ip := range s.ClusterIPs {
		local, err := f.localName(ip)
		if err != nil {
			return err
		}
		if local.IsValid() && (!f.fullyAliased() && !f.Path.Indirect() || inRanges(f.info.ServiceCIDRs, ip)) {
			kept = append(kept, local)
		}
	}
	s.ClusterIPs = kept
	return nil
}

func (f *Follower) renameSlice(s *lb.Slice) error {
	for i := range s.Backends {
		b := &s.Backends[i]
		local, err := f.localName(b.Address)
		if err != nil {
			return err
		}
		if local != b.Address {
			b.Address, b.Real = local, b.Address
		}
	}
	return nil
}
