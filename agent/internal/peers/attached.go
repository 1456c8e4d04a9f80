package peers

import (
	"net/netip"
	"slices"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/internal/problem"
)

// attachedInterval is how long a peer's routes may hide a joined host's new network.
const attachedInterval = time.Second

// protectAttached gives the host's networks precedence over the peers' CIDRs. It reports whether
// a peer hides one. That peer must be watched anew, and then waits for an alias.
func (p *Peers) protectAttached() (hidden bool) {
	if p.cfg.Attached == nil {
		return false
	}
	networks, err := p.cfg.Attached()
	if err != nil {
		return false // The next check tries again.
	}
	return p.cfg.Claims.SetAttached(networks)
}

// findGroupConflicts describes the host's networks that overlap the group's own CIDRs, which
// cannot have aliases, or a peer's that has none yet.
func (p *Peers) findGroupConflicts() (problems problem.List) {
	if p.cfg.Attached == nil {
		return nil
	}
	networks, _ := p.cfg.Attached() // Without them there is no evidence.

	for _, cidr := range p.cfg.Claims.Self().Ranges() {
		for _, network := range networks {
			if cidr.Overlaps(network) && network.Bits() >= min(cidr.Bits(), cidr.Addr().BitLen()/2) {
				problems = append(problems, problem.New(problem.AliasConflict,
					"the group's CIDR %s overlaps this host's network %s, so they hide parts of each other",
					cidr, network).
					Fix("renumber the network, or give this host a group of its own").
					About(problem.Object, cidr))
			}
		}
	}

	for _, c := range p.cfg.Channels.OfPeers() {
		problems = append(problems, awaitsAlias(c.Peer(), networks)...)
	}
	return problems
}

func awaitsAlias(peer records.Peer, networks []netip.Prefix) (problems problem.List) {
	if peer.Cluster.ByAddress() {
		return nil // Its pods' CIDRs are not routed.
	}

	for _, real := range peer.Cluster.Ranges() {
		cidr := netip.PrefixFrom(peer.Aliases.Local(real.Addr()), real.Bits())
		if i := slices.IndexFunc(networks, cidr.Overlaps); i >= 0 {
			problems = append(problems, problem.New(problem.AliasConflict,
				"the CIDR %s of peer %s overlaps this host's network %s, so this host does not use that "+
					"peer until the group's first host gives it an alias", cidr, peer.Name(), networks[i]).
				Fix("check that the first host runs").
				About(problem.Object, cidr))
		}
	}

	return problems
}
