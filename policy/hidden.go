package policy

import (
	"net/netip"
	"slices"
)

// Proxies and source NAT hide a client's address. The address that replaces it
// says nothing about the client, so a CIDR matches only if it contains every
// address that the client may have. See End.Within.

// The IDs of hidden clients, by family. With the bit Outside they stand for
// external ones. See datapath/bpf/lib/policy_rules.h.
const (
	hiddenV4 ID = 2
	hiddenV6 ID = 4
)

// HiddenPeer returns the peer that matches all hidden clients of a's family.
func HiddenPeer(a netip.Addr) ID {
	if a.Is6() {
		return hiddenV6
	}
	return hiddenV4
}

// Anywhere returns the /0 of a's family.
func Anywhere(a netip.Addr) netip.Prefix {
	if a.Is6() {
		return netip.PrefixFrom(netip.IPv6Unspecified(), 0)
	}
	return netip.PrefixFrom(netip.IPv4Unspecified(), 0)
}

// containsAll reports whether the peer's CIDR matches every address of a prefix.
func (p *Peer) containsAll(prefix netip.Prefix) bool {
	return p.covers(prefix) && !slices.ContainsFunc(p.Except, prefix.Overlaps)
}

// mayContain reports whether e is a hidden external client that the peer's CIDR
// may contain, which is enough for a deny rule.
func (p *Peer) mayContain(e *End) bool {
	return e.Kind == World && p.Block.Overlaps(e.Within)
}

// appendHidden adds the hidden clients that a CIDR peer matches wherever they are.
func (p *Peer) appendHidden(ids []ID, action Action) []ID {
	id := HiddenPeer(p.Block.Addr())
	all := p.containsAll(Anywhere(p.Block.Addr()))
	switch {
	case !all && action != Deny:
		return ids
	case !all || p.Outside:
		id |= Outside
	}
	if slices.Contains(ids, id) {
		return ids
	}
	return append(ids, id)
}
