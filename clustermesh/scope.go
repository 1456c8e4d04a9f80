package clustermesh

import (
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"

	"github.com/cilium/statedb"

	"causeway/identity"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/lb/globaldns"
	"causeway/policy"
)

// clusterScope holds a cluster's accepted description. It decides which entries
// the cluster may publish and which node owns each, and translates their
// addresses (aliases.go, paths.go, byaddress.go). It belongs to the goroutine of
// Follower.Run, but aliases and addressKey may be called from any goroutine.
type clusterScope struct {
	cfg   *FollowerConfig
	local bool // the cluster is this node's

	// info is the cluster entry. Entries that depend on it wait until it is
	// known.
	info *identity.ClusterInfo
	// pods holds the cluster's pod CIDRs with aliasList applied.
	pods      []netip.Prefix
	aliasList atomic.Pointer[identity.Aliases]
	// ranges is Node.Ranges for its nodes, if it is routed by address.
	ranges identity.Aliases
	// entry is the encoding of info. It and the next fields are for realips.go.
	entry     []byte
	real      identity.RealIPs
	dual      identity.DualRanges
	neighbors neighbors

	nodeCache nodeCache
}

// set records an accepted cluster entry and its aliases.
func (sc *clusterScope) set(info *identity.ClusterInfo, with addressing) {
	aliases := with.aliases
	sc.real, sc.dual = with.real, with.real.Dual(aliases, *info)
	sc.aliasList.Store(&aliases)
	sc.info, sc.pods = info, aliases.LocalRanges(info.PodCIDRs)
	if info.ByAddress() {
		sc.ranges = aliases.Pairs(info.PodCIDRs)
	}
}

// channel returns the scope that this etcd is authorized for, given the nodes
// accepted so far.
func (sc *clusterScope) channel(txn statedb.ReadTxn) identity.Channel {
	return identity.Channel{
		Cluster: sc.cfg.Cluster, ID: sc.cfg.ID, PodCIDRs: sc.pods, ByAddress: sc.info.ByAddress(),
		Nodes: sc.knownNodes(txn),
	}
}

// checkNoForeignNodes rejects CIDRs that contain another cluster's node, whose
// traffic would otherwise be routed into the tunnel.
func (sc *clusterScope) checkNoForeignNodes(txn statedb.ReadTxn, info identity.ClusterInfo) error {
	if sc.cfg.Claims.Self().AliasesAll(info) {
		return nil // only aliases, and the real IPs that this cluster has accepted, are routed
	}

	ranges := sc.routedRanges(info)
	for row := range sc.cfg.Tables.Nodes.All(txn) {
		node := row.Object
		if node.Cluster == sc.cfg.Cluster || node.Path.Indirect() {
			continue
		}
		for _, p := range ranges {
			if p.Contains(node.Address) {
				return fmt.Errorf(
					"cluster %s: CIDR %s contains the address %s of node %s; give the cluster a different CIDR",
					info.Name, p, node.Address, node.NodeName())
			}
		}
	}
	return nil
}

// owner returns the node that owns an entry, or errMissingDependency if the
// entry has arrived before its node.
func (sc *clusterScope) owner(txn statedb.ReadTxn, node string) (identity.Node, error) {
	found := sc.node(txn, node)
	if found == nil {
		return identity.Node{}, fmt.Errorf("%w: the entry of its node %s/%s",
			errMissingDependency, sc.cfg.Cluster, node)
	}
	return *found, nil
}

// allowsOtherAddress reports whether a node may have other as its second address. A
// peer's node may not, because nothing proves ownership. Pod and service addresses
// are excluded too, because their traffic would go to the node.
func (sc *clusterScope) allowsOtherAddress(other netip.Addr) bool {
	if !sc.local || !other.IsValid() {
		return false
	}
	_, _, foreign := sc.cfg.Claims.Foreign(sc.cfg.Cluster, other)
	return !foreign && !inRanges(exclusive(*sc.info), other)
}

// admitAddress translates a decoded address entry or claim into a row, and checks
// that its node may publish it.
func (sc *clusterScope) admitAddress(txn statedb.ReadTxn, address *identity.Address) error {
	owner, err := sc.owner(txn, address.Node)
	if err != nil {
		return err
	}
	if err := sc.translateAddress(address); err != nil {
		return err
	}
	address.NodeAddress = owner.Address
	return sc.channel(txn).CheckAddress(*address, owner)
}

// withoutUnknown removes the backends whose nodes are not known yet from a
// cluster-owned slice, so that one node without an agent does not take the
// other nodes' pods out of service. If it removes any, it returns the reason to
// wait.
func (sc *clusterScope) withoutUnknown(txn statedb.ReadTxn, slice *lb.Slice) (early error) {
	if !slice.OfCluster() {
		return nil
	}

	known := slice.Backends[:0]
	for _, b := range slice.Backends {
		if b.Node != "" {
			if _, err := sc.owner(txn, b.Node); err != nil {
				early = fmt.Errorf("%w, for its backend %s", err, b.Address)
				continue
			}
		}
		known = append(known, b)
	}

	slice.Backends = known
	return early
}

// isOwn reports whether an entry belongs to this node, which is the source of
// truth for its own entries. An address belongs to the node named in its value,
// so that a node with a wrong pod CIDR does not take over other nodes'
// addresses.
func (sc *clusterScope) isOwn(key string, value []byte) bool {
	if !sc.local {
		return false
	}
	if strings.HasPrefix(key, identity.AddressesPrefix(sc.cfg.Cluster)) {
		address, err := identity.DecodeAddress(key, value)
		return err == nil && address.Node == sc.cfg.Self.Node
	}
	node, ok := sc.ownerNode(key)
	return ok && node == sc.cfg.Self.Node
}

// ownerNode returns the node that owns a node entry, address, claim, node-owned
// slice or sync marker. An address key does not contain the node, so it is
// looked up in the table.
func (sc *clusterScope) ownerNode(key string) (string, bool) {
	parts := strings.Split(strings.TrimPrefix(key, kvstore.Prefix), "/")
	switch {
	case (parts[0] == "nodes" || parts[0] == "synced") && len(parts) == 3 && parts[1] == sc.cfg.Cluster:
		return parts[2], true
	case parts[0] == "claims" && len(parts) == 4 && parts[1] == sc.cfg.Cluster:
		return parts[2], true
	case lb.OfClusterKey(key):
		return "", false
	case parts[0] == "slices" && len(parts) == 5 && parts[1] == sc.cfg.Cluster:
		node, _, _ := strings.Cut(parts[4], ".")
		return node, true
	case parts[0] == "addresses" && len(parts) == 3 && parts[1] == sc.cfg.Cluster:
		return sc.addressOwner(parts[2])
	}
	return "", false
}

// addressOwner returns the node that an accepted address belongs to.
func (sc *clusterScope) addressOwner(text string) (string, bool) {
	key, err := sc.addressKey(text)
	if err != nil {
		return "", false
	}
	row, _, ok := sc.cfg.Tables.Addresses.Get(sc.cfg.Tables.DB.ReadTxn(), sc.cfg.Tables.Addresses.ByKey(key))
	if !ok {
		return "", false
	}
	return row.Object.Node, true
}

// markerOf returns the name of the sync marker that covers key: its owning node,
// or identity.ServicesMark.
func (sc *clusterScope) markerOf(key string) (string, bool) {
	if lb.OfClusterKey(key) || strings.HasPrefix(key, lb.ServicesPrefix(sc.cfg.Cluster)) ||
		strings.HasPrefix(key, policy.ExportPrefix(sc.cfg.Cluster)) ||
		strings.HasPrefix(key, globaldns.DocumentsPrefix(sc.cfg.Cluster)) ||
		key == identity.DrainKey(sc.cfg.Cluster) {
		return identity.ServicesMark, true
	}
	return sc.ownerNode(key)
}

// isExported reports whether the key's rows come from Kubernetes instead of
// etcd; see FollowerConfig.Exported.
func (sc *clusterScope) isExported(key string) bool {
	return sc.cfg.Exported != nil && exported(sc.cfg.Cluster, key)
}

// exported reports whether a key is one that a Kubernetes cluster exports to
// its peers: a service or a cluster-owned slice.
func exported(cluster, key string) bool {
	return strings.HasPrefix(key, lb.ServicesPrefix(cluster)) ||
		(strings.HasPrefix(key, lb.SlicesPrefix(cluster)) && lb.OfClusterKey(key))
}
