package nodecreds

import (
	"context"
	"net/netip"
	"slices"

	"causeway/identity"
)

// The prefix lengths of the pod CIDRs that machines are assigned.
const podBits4, podBits6 = 26, 64

// allocate returns a pod CIDR in each pool. A node keeps those that it has, so a
// request can be repeated.
func allocate(node string, pools []netip.Prefix, grants []Grant) (cidrs []netip.Prefix, err error) {
	if len(pools) > identity.MaxPodCIDRs {
		return nil, denied("a node has at most %d pod CIDRs", identity.MaxPodCIDRs)
	}
	var taken []netip.Prefix
	for _, g := range grants {
		if g.Node == node && len(g.PodCIDRs) > 0 {
			return g.PodCIDRs, nil
		}
		taken = append(taken, g.PodCIDRs...)
	}
	for _, pool := range pools {
		if !pool.IsValid() || pool != pool.Masked() {
			return nil, denied("pod CIDR %s is invalid", pool)
		}
		bits := podBits6
		if pool.Addr().Is4() {
			bits = podBits4
		}
		parts := identity.SplitRange(pool, taken)
		i := slices.IndexFunc(parts, func(p netip.Prefix) bool {
			return p.Bits() <= bits && !slices.ContainsFunc(taken, p.Overlaps)
		})
		if i < 0 {
			return nil, denied("%s has no free /%d: remove machines that are gone with clustermesh node forget", pool, bits)
		}
		cidr := netip.PrefixFrom(parts[i].Addr(), bits)
		cidrs = append(cidrs, cidr)
		taken = append(taken, cidr)
	}
	return cidrs, nil
}

// maxFreed is half of a group's IPv4 pod CIDRs.
const maxFreed = 128

func (s *Service) noteFreed(cidrs []netip.Prefix) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.freed = append(s.freed, cidrs...)
	s.freed = s.freed[max(0, len(s.freed)-maxFreed):]
}

func (s *Service) recentlyFreed() []netip.Prefix {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.freed)
}

// checkSource detects NAT between a machine and its cluster, whose nodes could
// then not reach it.
func checkSource(ctx context.Context, sent netip.Addr) error {
	if from := callerAddress(ctx); sent.IsValid() && from.IsValid() && from != sent {
		return denied("NAT changes this machine's address %s to %s, so the group could not reach it: "+
			"give it a group of its own, with a token from clustermesh token create", sent, from)
	}
	return nil
}
