package clustermesh

import (
	"fmt"
	"net/netip"

	"github.com/cilium/statedb"

	"causeway/identity"
)

// This file has clusterScope's rules for peers on an indirect path, whose node
// IPs belong to another network; see identity.Node.WithPath.

// locateNode gives a peer's node its stand-in, if the path needs one.
func (sc *clusterScope) locateNode(txn statedb.ReadTxn, n identity.Node) (identity.Node, error) {
	if !sc.cfg.Path.Indirect() {
		return n, nil
	}

	n = n.WithPath(sc.cfg.Path)
	// The datapath translates the real IP to the stand-in per cluster.
	for row := range sc.cfg.Tables.Nodes.Prefix(txn, sc.cfg.Tables.Nodes.ByKey(sc.cfg.Cluster+"/")) {
		if rival := &row.Object; rival.RealAddress == n.RealAddress && rival.Name != n.Name {
			return n, fmt.Errorf("node entry %s: address %s is already used by node %s: "+
				"node addresses must be unique in a cluster, so change one of them",
				n.NodeName(), n.RealAddress, rival.NodeName())
		}
	}

	if at := n.Location(); at.IsValid() && inRanges(sc.cfg.Claims.Ranges(), at) {
		return n, fmt.Errorf("node entry %s: it would be reached at %s, which is a pod or Service address here: "+
			"set its node.publicAddress to its public IP",
			n.NodeName(), at)
	}
	return n, nil
}

// routedRanges returns the CIDRs of a cluster that no other cluster's node may
// be in. Of a peer in another network, only their local names matter.
func (sc *clusterScope) routedRanges(info identity.ClusterInfo) []netip.Prefix {
	if sc.cfg.Path.Indirect() {
		return sc.cfg.Claims.addressingOf(sc.cfg.Cluster).aliases.LocalRanges(exclusive(info))
	}
	return exclusive(info)
}
