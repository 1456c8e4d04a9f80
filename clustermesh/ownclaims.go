package clustermesh

import (
	"context"
	"net/netip"
	"slices"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/identity"
	"causeway/internal/problem"
)

// This file has Own's part in a cluster that is routed by address.

// ownClaim returns this node's claim to an IP.
func (l *Own) ownClaim(txn statedb.ReadTxn, ip netip.Addr) (identity.Address, bool) {
	for _, claim := range l.Tables.ClaimsTo(txn, l.Node.Cluster, ip) {
		if claim.Local {
			return claim, true
		}
	}
	return identity.Address{}, false
}

// publishClaim is publishAddress for a numbered node.
func (l *Own) publishClaim(txn statedb.WriteTxn, claim identity.Address) error {
	ip := claim.Prefix.Addr()
	if old, had := l.ownClaim(txn, ip); had {
		claim.Version = old.Version
		if table.Equal(old, claim) {
			return nil
		}
	}
	claim.Version = l.nextVersion()
	if err := table.PutClaim(txn, l.Tables, claim); err != nil {
		return err
	}
	return l.publish(txn, identity.ClaimKey(l.Node.Cluster, l.Node.Name, ip), identity.EncodeAddress(claim), true)
}

// withdrawClaim is withdrawAddress for a numbered node.
func (l *Own) withdrawClaim(txn statedb.WriteTxn, ep identity.Endpoint, ip netip.Addr) error {
	if claim, ok := l.ownClaim(txn, ip); !ok || claim.Endpoint != ep.ID() {
		return nil
	}
	if err := table.DropClaim(txn, l.Tables, l.Node.NodeName(), ip); err != nil {
		return err
	}
	return table.Remove(txn, l.Tables.Publications, identity.ClaimKey(l.Node.Cluster, l.Node.Name, ip))
}

// SetRanges asynchronously records the pod CIDRs that etcd has for a cluster
// that is routed by address. The node republishes them if etcd loses any, so
// that peers' aliases stay valid.
func (l *Own) SetRanges(ctx context.Context, stored []netip.Prefix) {
	l.After(ctx, func() {
		known := l.Cluster.PodCIDRs
		l.Cluster.PodCIDRs = stored
		l.Cluster = l.Cluster.WithPodRanges(known)
		l.Node.Ranges = identity.Aliases(nil).Pairs(l.Cluster.PodCIDRs)
		err := l.putNode()
		if err == nil && !slices.Equal(l.Cluster.PodCIDRs, stored) {
			err = l.republish([]string{identity.ClusterKey})
		}
		if err != nil {
			l.Log.Error("failed to publish the cluster's pod CIDRs", "error", err)
		}
	})
}

// LostClaims describes this node's pods whose addresses another node has claimed
// since.
func LostClaims(t *table.Tables, self identity.NodeName) (problems problem.List) {
	txn := t.DB.ReadTxn()
	for row := range t.Endpoints.All(txn) {
		for _, ip := range row.Object.Addresses() {
			key := t.Addresses.Key(identity.Address{Cluster: self.Cluster, Prefix: netip.PrefixFrom(ip, ip.BitLen())})
			owner, _, ok := t.Addresses.Get(txn, t.Addresses.ByKey(key))
			if ok && owner.Object.Node != self.Node &&
				(owner.Object.Identity.Reserved() || owner.Object.Claimed >= row.Object.Claimed) {
				problems = append(problems, problem.New(problem.PodNetwork,
					"pod %s is not connected to other clusters: its address %s now belongs to node %s",
					row.Object.ID(), ip, owner.Object.Node).
					Advise("recreate the pod").
					About(problem.Pod, row.Object.ID()))
			}
		}
	}
	return problems
}
