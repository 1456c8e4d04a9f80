// Package realips keeps the host's routes and NAT rules for the peers whose pods have
// their real IPs although a cluster is routed by address; see identity.RealIPs.
//
// It reads the tables, and must not decide which addresses a peer may have.
package realips

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
)

const retryDelay = 2 * time.Second

// Reconciler applies the tables to the kernel.
type Reconciler struct {
	Tables  *table.Tables
	Cluster string
	// Shared reports whether a peer's IP is in a CIDR that is not routed as a whole.
	Shared func(cluster string, ip netip.Addr) bool
	// SetPod confines the packets to an IP to the mesh, or ends that. SetNodes is
	// tunnel.PeerNodeRules.Set.
	SetPod   func(owner identity.ClusterID, ip netip.Addr, routed bool) error
	SetNodes func(nodes []netip.Addr, complete bool) (inherits bool, err error)
	// Complete reports whether the tables have all peers' nodes.
	Complete func() bool
	// Inherited has the owners of the IPs that the previous agent has confined. Their
	// pods may be gone, which is known once their cluster has Synced.
	Inherited map[netip.Addr]identity.ClusterID
	Synced    func(identity.ClusterID) bool
	// Suspended reports whether Cilium's ClusterMesh still needs the host's routing as it
	// is. The channel is closed when that may have changed.
	Suspended func() (bool, <-chan struct{})

	routeErr, ruleErr problem.Failure
}

// Problems describes the changes that have failed.
func (k *Reconciler) Problems() problem.List {
	describe := func(err error) problem.Problem { return problem.New(problem.Datapath, "%v", err) }
	return slices.Concat(k.routeErr.Report(describe), k.ruleErr.Report(describe))
}

func (k *Reconciler) active() bool {
	suspended, _ := k.Suspended()
	return !suspended
}

// onSuspension calls f when the result of active may have changed.
func (k *Reconciler) onSuspension(f func()) table.Input {
	return table.When(func() <-chan struct{} {
		_, changed := k.Suspended()
		return changed
	}, func(statedb.ReadTxn) error {
		f()
		return nil
	})
}

// awaitRealIPs spares other meshes the cost of following the largest tables.
func (k *Reconciler) awaitRealIPs(ctx context.Context) bool {
	for {
		rows, changed := k.Tables.Peers.AllWatch(k.Tables.DB.ReadTxn())
		for row := range rows {
			if len(row.Object.RealIPs.CIDRs) > 0 {
				return true
			}
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return false
		}
	}
}

// HasPod reports whether the tables need a route that RoutePods may not have seen yet.
func (k *Reconciler) HasPod(owner identity.ClusterID, ip netip.Prefix) bool {
	t := k.Tables
	read := k.Tables.DB.ReadTxn()
	for row := range t.Peers.All(read) {
		if peer := &row.Object; peer.ID == owner && ip.IsSingleIP() && k.Shared(peer.Name, ip.Addr()) {
			return k.active() && len(t.ClaimsTo(read, peer.Name, ip.Addr())) > 0
		}
	}
	return false
}

// ListNodes passes the nodes that may route this cluster's real IPs to SetNodes,
// until ctx is done.
func (k *Reconciler) ListNodes(ctx context.Context) error {
	t := k.Tables
	return table.NewFollow(t,
		k.onSuspension(func() {}),
		table.Each(t.Peers, func(statedb.ReadTxn, table.Peer, bool) error { return nil }),
		table.Each(t.Nodes, func(statedb.ReadTxn, identity.Node, bool) error { return nil }),
	).Run(ctx, func(statedb.ReadTxn) (again time.Time, _ error) {
		complete := k.Complete() // before the snapshot
		read := t.DB.ReadTxn()
		var nodes []netip.Addr
		for row := range t.Peers.All(read) {
			if p := &row.Object; k.active() && !p.Path.Indirect() && (p.RealIPs.Preferred || len(p.RealIPs.CIDRs) > 0) {
				for n := range t.Nodes.Prefix(read, t.Nodes.ByKey(p.Name+"/")) {
					nodes = append(nodes, n.Object.Address)
				}
			}
		}
		inherits, err := k.SetNodes(nodes, complete)
		k.ruleErr.Set(err)
		if inherits || err != nil {
			again = time.Now().Add(retryDelay)
		}
		return again, nil
	})
}
