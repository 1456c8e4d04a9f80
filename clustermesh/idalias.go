package clustermesh

import "causeway/identity"

// A peer's entries contain its real cluster ID, and the tables contain its local
// ID; see identity.IDAlias. As with addresses, an entry is translated first, and
// then validated.

func (sc *clusterScope) localID(id identity.ClusterID) identity.ClusterID {
	return sc.cfg.IDAlias.Import(id, sc.cfg.ID)
}

// localOwner is localID for the rows of package lb.
func (sc *clusterScope) localOwner(id uint8) uint8 { return uint8(sc.localID(identity.ClusterID(id))) }

func (sc *clusterScope) localIdentity(n identity.Number) identity.Number {
	return n.InCluster(sc.localID(n.Cluster()))
}

// decodeCluster decodes the cluster entry, and gives it the cluster's local ID.
func (sc *clusterScope) decodeCluster(key string, value []byte) (identity.ClusterInfo, error) {
	info, err := identity.DecodeCluster(key, value)
	info.ID = sc.localID(info.ID)
	return info, err
}
