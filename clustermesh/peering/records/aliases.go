package records

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"net/netip"
	"slices"

	"causeway/identity"
)

// SetAliases sets the record's aliases and their checksum, which is the first 8 bytes, in
// hex, of the SHA-256 of the peer's name and aliases as JSON.
func (p *Peer) SetAliases(aliases identity.Aliases) {
	p.Aliases, p.AliasesSum = aliases, aliasesSum(p.Name(), aliases)
}

func aliasesSum(cluster string, aliases identity.Aliases) string {
	if len(aliases) == 0 {
		return ""
	}
	sum := sha256.Sum256(append([]byte(cluster), Encode(aliases)...))
	return hex.EncodeToString(sum[:8])
}

// CheckAliases rejects aliases that were not allocated by an agent. Such
// aliases have not been checked for overlaps, and applying them would break
// every connection to the peer.
func (p *Peer) CheckAliases() error {
	if p.AliasesSum != aliasesSum(p.Name(), p.Aliases) {
		return fmt.Errorf("the aliases of cluster %s were edited manually and are rejected: restore the previous "+
			"value of %s; to change aliases, set peering.aliases, then disconnect and reconnect the cluster",
			p.Name(), PeerKey(p.Name()))
	}
	return nil
}

// HasPodAliases reports whether any of the peer's pod CIDRs has an alias.
func (p *Peer) HasPodAliases() bool { return len(PodAliases(p.Aliases, p.Cluster)) > 0 }

func PodAliases(all identity.Aliases, of identity.ClusterInfo) identity.Aliases {
	return slices.DeleteFunc(slices.Clone(all), func(a identity.Alias) bool { return !OverlapsAny(a.Real, of.PodCIDRs) })
}

// Settled reports whether the record matches the peer's current CIDRs and, with
// aliases applied, none of them overlaps a local CIDR. If either cluster is routed
// by address, all of them must have aliases or real IPs.
func (p *Peer) Settled(now, self identity.ClusterInfo) bool {
	aliased := now
	if p.RealIPs.Preferred {
		aliased = p.RealIPs.Aliased(now)
	}
	if _, missing := p.Aliases.Unaliased(aliased.Ranges()); self.AliasesAll(now) && (missing ||
		!slices.Equal(p.Cluster.DeclaredCIDRs, now.DeclaredCIDRs)) {
		return false
	}
	routed := p.Aliases.LocalRanges(aliased.Ranges())
	if !now.ByAddress() {
		routed = append(routed, p.RealIPs.CIDRs...)
	}
	return slices.Equal(p.Cluster.PodCIDRs, now.PodCIDRs) && slices.Equal(p.Cluster.ServiceCIDRs, now.ServiceCIDRs) &&
		!slices.ContainsFunc(routed, func(r netip.Prefix) bool {
			return OverlapsAny(r, self.Ranges())
		})
}

// LocalRanges returns the CIDRs that the peer occupies in this cluster.
func (p *Peer) LocalRanges() []netip.Prefix {
	all := slices.Concat(p.Aliases.LocalRanges(p.Cluster.Ranges()), p.RealIPs.Reserved())
	for _, a := range p.Aliases {
		all = append(all, a.Local) // the whole alias, even if the real CIDR has shrunk
	}
	return all
}

func OverlapsAny(p netip.Prefix, others []netip.Prefix) bool {
	return slices.ContainsFunc(others, p.Overlaps)
}
