package clustermesh

import (
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/wait"
)

// A peer's path changes in place: its nodes' rows are derived again, and all other
// rows stay. That does not need the peer's etcd.

// formerAddressTTL is how long a node keeps its FormerAddress. It is about as long as
// Linux retransmits on a TCP connection (tcp_retries2).
const formerAddressTTL = 15 * time.Minute

// SetPath replaces FollowerConfig.Path. It never blocks.
func (f *Follower) SetPath(path identity.Path) {
	f.mu.Lock()
	f.wantedPath = path
	f.mu.Unlock()
	wait.Notify(f.pathCh)
}

// CheckPath returns why a node of the cluster would be rejected on a path, or nil.
func (f *Follower) CheckPath(path identity.Path) error {
	info := f.State().Info
	if info == nil {
		return errors.New("this node has not read the peer's etcd yet")
	}

	sc := &clusterScope{cfg: &FollowerConfig{
		Cluster: f.Cluster, ID: f.ID, Path: path, Tables: f.Tables, Claims: f.Claims,
	}}
	sc.set(info, f.Claims.addressingOf(f.Cluster))
	txn := f.Tables.DB.ReadTxn()
	for _, n := range sc.nodes(txn) {
		if _, err := sc.relocateNode(txn, n); err != nil {
			return err
		}
	}
	return nil
}

func (sc *clusterScope) nodes(txn statedb.ReadTxn) (all []identity.Node) {
	for row := range sc.cfg.Tables.Nodes.Prefix(txn, sc.cfg.Tables.Nodes.ByKey(sc.cfg.Cluster+"/")) {
		all = append(all, row.Object)
	}
	return all
}

// isUnproven reports whether a node's IP may be another machine's. It has then never taken the tunnel.
func (sc *clusterScope) isUnproven(txn statedb.ReadTxn, n identity.Node) bool {
	tunnels := sc.cfg.Tables.Tunnels
	row, _, ok := tunnels.Get(txn, tunnels.ByKey(n.NodeName().String()))
	return ok && row.Object.Unproven
}

// relocateNode returns an accepted node's row on the scope's path.
func (sc *clusterScope) relocateNode(
	txn statedb.ReadTxn, old identity.Node,
) (identity.Node, error) {
	n := old
	n.Path, n.Address, n.RealAddress = "", old.OwnAddress(), netip.Addr{}
	n.AddressAliased = sc.cfg.Claims.Self().AliasesAll(identity.ClusterInfo{Name: sc.cfg.Cluster}) || n.Numbered()
	n, err := sc.locateNode(txn, n)
	if err != nil {
		return n, err
	}

	switch {
	case !n.Path.Indirect():
		n.FormerAddress = netip.Addr{}
	case !old.AddressAliased && !sc.isUnproven(txn, old):
		n.FormerAddress = old.Address
	}
	if other, prefix, ok := sc.cfg.Claims.Foreign(sc.cfg.Cluster, n.Address); ok {
		return n, fmt.Errorf("node %s has the address %s, which is in CIDR %s of cluster %s",
			n.NodeName(), n.Address, prefix, other)
	}

	return n, identity.Channel{
		Cluster: sc.cfg.Cluster, ID: sc.cfg.ID, PodCIDRs: sc.pods, ByAddress: n.Numbered(),
		Nodes: sc.cfg.Tables.KnownNodes(txn),
	}.CheckNode(n)
}

// applyPath moves the cluster's nodes to the path from SetPath.
func (f *Follower) applyPath(now time.Time) {
	f.mu.Lock()
	path := f.wantedPath
	f.mu.Unlock()
	if path == f.Path {
		return
	}
	f.Path, f.changed, f.formerUntil = path, true, now.Add(formerAddressTTL)
	f.rewriteNodes(f.scope.relocateNode)
}

// expireFormerAddresses stops routing the node IPs of the direct path.
func (f *Follower) expireFormerAddresses(now time.Time) {
	if f.formerUntil.IsZero() || now.Before(f.formerUntil) {
		return
	}
	f.formerUntil = time.Time{}
	f.rewriteNodes(func(_ statedb.ReadTxn, n identity.Node) (identity.Node, error) {
		n.FormerAddress = netip.Addr{}
		return n, nil
	})
}

// rewriteNodes replaces the rows of the cluster's nodes in one transaction.
func (f *Follower) rewriteNodes(
	rewrite func(statedb.ReadTxn, identity.Node) (identity.Node, error),
) {
	txn := f.writeTxn()
	defer txn.Abort()
	for _, old := range f.scope.nodes(txn) {
		n, err := rewrite(txn, old)
		if err == nil {
			_, err = table.Put(txn, f.Tables.Nodes, n, table.Equal)
		}
		if err == nil {
			err = table.PutNodeAddresses(txn, f.Tables, n)
		}
		if key := identity.NodeKey(old.Cluster, old.Name); err != nil && f.Refusals.Add(f.Cluster, key, err) {
			f.Log.Warn("a peer's node cannot move to the new path", "node", old.NodeName(), "reason", err)
		}
	}
	txn.Commit()
}
