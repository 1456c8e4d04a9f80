package clustermesh

import (
	"fmt"
	"net/netip"

	"causeway/identity"
	"causeway/lb"
)

// A peer's entries have its real addresses, and the tables their local names. An
// entry is renamed first and judged then, against the rows that are there.

// aliases returns those that the cluster's entry was accepted with.
func (f *Follower) aliases() identity.Aliases {
	if as := f.renaming.Load(); as != nil {
		return *as
	}
	return nil
}

// localName returns what an address in an entry is called here. An address that is
// a local name already is not the peer's: two entries would have one row.
func (f *Follower) localName(real netip.Addr) (netip.Addr, error) {
	as := f.aliases()
	local := as.Local(real)
	if of, taken := as.Real(real); taken && local == real {
		return local, fmt.Errorf("address %s does not belong to cluster %s: it is the alias of that cluster's %s", real, f.Cluster, of)
	}
	return local, nil
}

// addressRow returns the key in the addresses table of an address in a stored key.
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

// renameService leaves out cluster IPs that have no name here. For a peer that is fully
// aliased or in another network, that includes all outside the peer's service
// CIDRs, which may be other machines' addresses.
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
