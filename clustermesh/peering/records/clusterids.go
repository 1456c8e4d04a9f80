package records

import (
	"cmp"

	"causeway/identity"
)

// RealID returns the ID that the peer has in its own cluster. Cluster.ID is its
// local ID, which may be an alias.
func (p *Peer) RealID() identity.ClusterID { return cmp.Or(p.IDAlias.Real, p.Cluster.ID) }

// RealInfo returns the peer's description with its real ID.
func (p *Peer) RealInfo() identity.ClusterInfo {
	info := p.Cluster
	info.ID = p.RealID()
	return info
}

// AliasIDs returns the peer's alias ID here and this cluster's there. Each may be 0.
func (p *Peer) AliasIDs() (ids [2]identity.ClusterID) {
	if p.IDAlias.Real != 0 {
		ids[0] = p.Cluster.ID
	}
	ids[1] = p.IDAlias.KnownAs
	return ids
}

// SetIDs stores the local ID of a new peer, whose record still has its real one, and
// the ID by which it knows the cluster whose own ID is self.
func (p *Peer) SetIDs(local, knownAs, self identity.ClusterID) {
	if local != p.Cluster.ID {
		p.IDAlias.Real = p.Cluster.ID
		p.Cluster.ID = local
	}
	if knownAs != self {
		p.IDAlias.KnownAs = knownAs
	}
}
