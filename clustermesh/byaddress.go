package clustermesh

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/lb"
)

// This file has clusterScope's rules for clusters that are routed by address.

// fullyAliased reports whether the cluster is a peer that is seen only through
// aliases; see identity.ClusterInfo.AliasesAll.
func (sc *clusterScope) fullyAliased() bool { return sc.cfg.Claims.Self().AliasesAll(*sc.info) }

// aliasedPart returns a peer's description without the pod ranges that still need
// an alias, and the reason to wait if there are any. Ranges are added while
// the peer runs, and a new one must not hold back the others.
func aliasedPart(
	info identity.ClusterInfo, with addressing,
) (usable identity.ClusterInfo, pending error) {
	info.PodCIDRs = slices.DeleteFunc(slices.Clone(info.PodCIDRs), func(p netip.Prefix) bool {
		_, missing := with.aliases.Unaliased(with.real.Outside([]netip.Prefix{p}))
		if missing {
			pending = fmt.Errorf("%w: the alias of cluster %s's pod CIDR %s",
				errMissingDependency, info.Name, p)
		}
		return missing
	})
	return info, pending
}

// updateRanges copies the cluster's pod ranges to the rows of its nodes. The
// local node's row belongs to Own.
func (sc *clusterScope) updateRanges(txn statedb.WriteTxn) error {
	nodes := sc.cfg.Tables.Nodes
	for _, row := range statedb.Collect(nodes.Prefix(txn, nodes.ByKey(sc.cfg.Cluster+"/"))) {
		if node := row.Object; node.Numbered() && !node.Local {
			sc.setRanges(&node)
			if _, err := table.Put(txn, nodes, node, table.Equal); err != nil {
				return err
			}
		}
	}
	return nil
}

// awaitRange returns an error that makes an entry wait if the cluster has no
// usable range for a real pod address yet.
func (sc *clusterScope) awaitRange(real netip.Addr) error {
	if sc.info.ByAddress() && !inRanges(sc.info.PodCIDRs, real) {
		return fmt.Errorf("%w: a pod CIDR of cluster %s that contains %s",
			errMissingDependency, sc.cfg.Cluster, real)
	}
	return nil
}

func inRanges(ranges []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(a) })
}

// withoutUnroutable removes the backends that the mesh cannot reach from a
// slice with real addresses, and returns the reason to wait, if any. A node's
// own IP may be in a pod CIDR, but is never routed. A backend in a new CIDR
// waits without holding back the others.
func (sc *clusterScope) withoutUnroutable(txn statedb.ReadTxn, slice *lb.Slice) (early error) {
	if !sc.info.ByAddress() {
		return nil
	}

	nodes := sc.knownNodes(txn)
	slice.Backends = slices.DeleteFunc(slice.Backends, func(b lb.SliceBackend) bool {
		if n, ok := nodes.ByName(identity.NodeName{Cluster: sc.cfg.Cluster, Node: b.Node}); ok &&
			n.OwnAddress() == b.Address {
			return true
		}
		err := sc.awaitRange(b.Address)
		if err == nil && len(sc.real.CIDRs) > 0 {
			err = sc.checkFree(txn, sc.aliases().Local(b.Address))
		}
		if err != nil {
			early = err
		}
		return err != nil
	})
	return early
}

// checkPodBackend returns an error unless b is a pod on the pod network. The
// CIDRs of a cluster that is routed by address cannot decide this, because they
// also contain nodes and other machines.
func checkPodBackend(nodes identity.Nodes, b lb.Backend) error {
	if b.Node == "" || b.Endpoint == "" {
		return fmt.Errorf("slice %s: address %s is not a pod's: only pods can be backends for other clusters",
			b.Slice, b.Address)
	}
	if n, ok := nodes.ByName(identity.NodeName{Cluster: b.Cluster, Node: b.Node}); ok &&
		(b.Address == n.Address || b.Address == n.OtherAddress) {
		return fmt.Errorf("slice %s: pod %s uses the host network, so it cannot be a backend for other clusters",
			b.Slice, b.Endpoint)
	}
	return nil
}
