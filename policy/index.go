package policy

import (
	"net/netip"
	"slices"
	"strings"

	"causeway/identity"
)

// Index finds the peers that match an identity or address without a full scan.
type Index struct {
	peers map[ID]Peer
	// byLabel indexes selectors by the values of one required key. rest holds the
	// other peers that match by identity.
	byLabel map[string]map[string][]ID
	rest    []ID
	// denying has the deny selectors of byLabel by key, for identities that omit it.
	denying map[string][]ID
	blocks  map[netip.Prefix][]ID
}

// NewIndex returns an index of peers, which must not be changed afterwards.
func NewIndex(peers map[ID]Peer) *Index {
	x := &Index{
		peers: peers, byLabel: map[string]map[string][]ID{}, denying: map[string][]ID{}, blocks: map[netip.Prefix][]ID{},
	}
	for id, p := range peers {
		switch anchor := mostSelective(p.Pods); {
		case p.Block.IsValid():
			x.blocks[p.Block] = append(x.blocks[p.Block], id)
		case len(p.Addresses) > 0:
			for _, a := range p.Addresses {
				one := netip.PrefixFrom(a, a.BitLen())
				x.blocks[one] = append(x.blocks[one], id)
			}
		case anchor != nil:
			if x.byLabel[anchor.Key] == nil {
				x.byLabel[anchor.Key] = map[string][]ID{}
			}
			for _, value := range anchor.Values {
				x.byLabel[anchor.Key][value] = append(x.byLabel[anchor.Key][value], id)
			}
			if p.Denies {
				x.denying[anchor.Key] = append(x.denying[anchor.Key], id)
			}
		case p.Kind != "":
			x.rest = append(x.rest, id)
		}
	}
	return x
}

// mostSelective returns the value requirement that is likely to match the fewest pods.
func mostSelective(s Selector) (best *Requirement) {
	breadth := func(key string) int {
		switch {
		case key == ClusterLabel:
			return 2
		case key == identity.NamespaceLabel, strings.HasPrefix(key, NamespaceLabels):
			return 1
		}
		return 0
	}
	for i, r := range s {
		if !r.Not && len(r.Values) > 0 && (best == nil || breadth(r.Key) < breadth(best.Key)) {
			best = &s[i]
		}
	}
	return best
}

// Has reports whether the index contains a peer.
func (x *Index) Has(id ID) bool {
	_, ok := x.peers[id]
	return ok
}

// Of returns the sorted IDs of the peers that match an End's identity.
func (x *Index) Of(e *End) (ids []ID) {
	try := func(candidates []ID) {
		for _, id := range candidates {
			if p := x.peers[id]; p.Matches(e) {
				ids = append(ids, id)
			}
		}
	}
	try(x.rest)
	try(x.byLabel[ClusterLabel][e.Cluster])
	try(x.byLabel[NamespaceLabels+NameLabel][e.Labels[identity.NamespaceLabel]])
	for key, value := range e.Labels {
		try(x.byLabel[key][value])
	}
	for key, value := range e.Namespace {
		try(x.byLabel[NamespaceLabels+key][value])
	}
	for key, candidates := range x.denying {
		if e.mayOmit(key) {
			try(candidates)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}

// Prefixes returns the CIDRs needed to classify addresses by longest-prefix
// match. The result may contain duplicates.
func (x *Index) Prefixes() []netip.Prefix {
	// The datapath stores IPv4 as mapped IPv6 addresses, which ::/0 must not match.
	all := []netip.Prefix{netip.PrefixFrom(netip.IPv4Unspecified(), 0)}
	for block, ids := range x.blocks {
		all = append(all, block)
		for _, id := range ids {
			all = append(all, x.peers[id].Except...)
		}
	}
	return all
}

// At returns the sorted IDs of the peers that cover a prefix.
func (x *Index) At(prefix netip.Prefix) (ids []ID) {
	for length := range prefix.Bits() + 1 {
		for _, id := range x.blocks[netip.PrefixFrom(prefix.Addr(), length).Masked()] {
			if p := x.peers[id]; p.covers(prefix) {
				ids = append(ids, id)
			}
		}
	}
	slices.Sort(ids)
	return ids
}

// Containing is At without the peers that have an exception inside the prefix.
func (x *Index) Containing(prefix netip.Prefix) []ID {
	return slices.DeleteFunc(x.At(prefix), func(id ID) bool {
		p := x.peers[id]
		return !p.containsAll(prefix)
	})
}
