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

// This file has the Follower's rules for clusters that are routed by address.

// fullyAliased reports whether the cluster is a peer that is seen only through
// aliases; see identity.ClusterInfo.AliasesAll.
func (f *Follower) fullyAliased() bool { return f.Claims.Self().AliasesAll(*f.info) }

// aliasedPart returns a peer's description without the pod ranges that have no
// alias yet, and the reason to wait if there are any. Ranges are added while
// the peer runs, and a new one must not hold back the others.
func aliasedPart(info identity.ClusterInfo, aliases identity.Aliases) (usable identity.ClusterInfo, pending error) {
	info.PodCIDRs = slices.DeleteFunc(slices.Clone(info.PodCIDRs), func(p netip.Prefix) bool {
		_, missing := aliases.Unaliased([]netip.Prefix{p})
		if missing {
			pending = fmt.Errorf("%w: the alias of cluster %s's pod CIDR %s", errWaits, info.Name, p)
		}
		return missing
	})
	return info, pending
}

// updateRanges copies the cluster's pod ranges to the rows of its nodes. The
// local node's row belongs to Own.
func (f *Follower) updateRanges(txn statedb.WriteTxn) error {
	nodes := f.Tables.Nodes
	for _, row := range statedb.Collect(nodes.Prefix(txn, nodes.ByKey(f.Cluster+"/"))) {
		if node := row.Object; node.Numbered() && !node.Local {
			node.Ranges = f.ranges
			if _, err := table.Put(txn, nodes, node, table.Equal); err != nil {
				return err
			}
		}
	}
	return nil
}

// awaitRange returns an error that makes an entry wait if the cluster has no
// usable range for a real pod address yet.
func (f *Follower) awaitRange(real netip.Addr) error {
	if f.info.ByAddress() && !inRanges(f.info.PodCIDRs, real) {
		return fmt.Errorf("%w: a pod CIDR of cluster %s that contains %s", errWaits, f.Cluster, real)
	}
	return nil
}

func inRanges(ranges []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(ranges, func(p netip.Prefix) bool { return p.Contains(a) })
}

func (f *Follower) acceptClaim(txn statedb.WriteTxn, key string, value []byte) error {
	claim, err := identity.DecodeClaim(key, value)
	if err != nil {
		return err
	}
	if !f.info.ByAddress() {
		return fmt.Errorf("address claim %s: cluster %s is not routed by address", claim.Prefix.Addr(), f.Cluster)
	}
	if err := f.awaitRange(claim.Prefix.Addr()); err != nil {
		return err
	}
	if err := f.admitAddress(txn, &claim); err != nil {
		return err
	}
	if !f.noteVersion(key, claim.Version) {
		return nil
	}
	return table.PutClaim(txn, f.Tables, claim)
}

func (f *Follower) deleteClaim(txn statedb.WriteTxn, key string) error {
	node, real, ok := identity.ParseClaimKey(key)
	if !ok {
		return nil
	}
	return table.DropClaim(txn, f.Tables, node, f.aliases().Local(real))
}

// withoutUnroutable removes the backends that the mesh cannot reach from a
// slice with real addresses, and returns the reason to wait, if any. A node's
// own IP may be in a pod CIDR, but is never routed. A backend in a new CIDR
// waits without holding back the others.
func (f *Follower) withoutUnroutable(txn statedb.ReadTxn, slice *lb.Slice) (early error) {
	if !f.info.ByAddress() {
		return nil
	}
	nodes := f.Tables.KnownNodes(txn)
	slice.Backends = slices.DeleteFunc(slice.Backends, func(b lb.SliceBackend) bool {
		if n, ok := nodes.ByName(identity.NodeName{Cluster: f.Cluster, Node: b.Node}); ok &&
			n.OwnAddress() == b.Address {
			return true
		}
		err := f.awaitRange(b.Address)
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
