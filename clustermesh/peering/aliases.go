package peering

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"causeway/clustermesh/peering/addressplan"
	"causeway/clustermesh/peering/internal/hostport"
	"causeway/clustermesh/peering/peerstore"
	"causeway/clustermesh/peering/preflight"
	"causeway/clustermesh/peering/records"
	"causeway/identity"
	"causeway/kvstore"
)

// This file stores aliases in peer records. The allocation rules are in
// package addressplan.

// allocationKey exists while aliases are being allocated. The transaction that
// stores an allocation deletes it, on the condition that it is unchanged since
// before the records were read. Of two concurrent allocations one is therefore
// retried, and no node ever waits for one that has died.
const allocationKey = kvstore.PrivatePrefix + "naming"

// aliasError explains why a peer's CIDRs cannot be given aliases.
type aliasError struct{ error }

// aliasesFor allocates a cluster's aliases, given the records of all other
// peers. For a new peer, the nodes get the time of wait to name their networks.
func (l *localCluster) aliasesFor(
	ctx context.Context, before records.Peer, now preflight.Side, wait time.Duration,
) (addressplan.Allocation, error) {
	plan, err := l.addressPlanFor(ctx, now)
	if err == nil && before.State != records.Connected {
		err = l.addNodeNetworks(ctx, plan, now.Info, true, wait)
	}
	if err != nil {
		return addressplan.Allocation{}, err
	}
	a, err := plan.Assign(before, now.Info)
	if err != nil {
		return addressplan.Allocation{}, aliasError{err}
	}
	return a, nil
}

// addressPlanFor returns the addresses that are in use, apart from a cluster's own.
func (l *localCluster) addressPlanFor(ctx context.Context, now preflight.Side) (*addressplan.Plan, error) {
	pool, err := l.aliasPool(ctx)
	if err != nil {
		return nil, err
	}
	plan := &addressplan.Plan{Self: l.Cluster(), Pool: pool, Networks: now.Networks()}
	plan.Machines = slices.Concat(hostport.IPs(slices.Concat(now.Store, now.Endpoints)), now.Exposure.Nodes)
	entries, err := l.Store.List(ctx, records.PeersPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the peers: %w", err)
	}
	for _, e := range entries {
		p, err := records.DecodePeer(e.Key, e.Value)
		if err != nil {
			return nil, err
		}
		if p.Name() == now.Info.Name || p.State == records.Left {
			continue
		}
		if err := p.CheckAliases(); err != nil {
			return nil, aliasError{err}
		}
		plan.Others = append(plan.Others, p)
	}
	if l.Networks != nil {
		networks, err := l.Networks()
		if err != nil {
			return nil, err
		}
		plan.Networks = append(plan.Networks, networks...)
		plan.Local = networks
	}
	return plan, nil
}

// tryAliases returns the aliases that a new peer would get, or the conflict
// that prevents them. It writes nothing.
func (l *localCluster) tryAliases(
	ctx context.Context, own, peer preflight.Side, t peerstore.Terms,
) (a addressplan.Allocation, conflicts []string, err error) {
	record := records.Peer{Path: cmp.Or(own.Path, peer.Path).Path(), Authority: string(peer.AuthorityPEM)}
	t.ApplyAddresses(&record)
	a, err = l.aliasesFor(ctx, record, peer, previewWait)
	if errors.As(err, new(aliasError)) {
		return a, []string{err.Error()}, nil
	}
	return a, nil, err
}

// writeWithAliases updates a record with the CIDRs in now and their aliases, and
// writes it together with ops if the conditions hold.
func (l *localCluster) writeWithAliases(
	ctx context.Context, p *records.Peer, now preflight.Side, conds []kvstore.Condition, ops ...kvstore.Op,
) error {
	before := *p
	p.Cluster.PodCIDRs = now.Info.PodCIDRs
	p.Cluster.ServiceCIDRs = now.Info.ServiceCIDRs
	p.Cluster.DeclaredCIDRs = now.Info.DeclaredCIDRs
	if p.Cluster.ByAddress() != now.Info.ByAddress() {
		p.Cluster.Capabilities = now.Info.Capabilities // they determine which CIDRs are valid
	}
	for {
		mark, err := l.beginAllocation(ctx)
		if err != nil {
			return err
		}
		a, err := l.aliasesFor(ctx, before, now, decisionWait)
		if err == nil {
			err = l.checkIDs(ctx, *p)
		}
		if err == nil {
			p.SetAliases(a.Aliases)
			p.RealIPs = a.Real
			err = l.Store.Txn(ctx, append(slices.Clip(conds), mark), append(slices.Clip(ops),
				kvstore.Op{Kind: kvstore.OpPut, Key: records.PeerKey(p.Name()), Value: records.EncodePeer(*p)}, kvstore.Op{
					Kind: kvstore.OpDelete, Key: allocationKey,
				}))
		}
		if err == nil {
			return nil
		}
		if overtaken := l.abortAllocation(ctx, mark); !overtaken || !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
}

// beginAllocation returns a condition that holds until another allocation is
// stored.
func (l *localCluster) beginAllocation(ctx context.Context) (kvstore.Condition, error) {
	for {
		if err := l.Store.Create(ctx, allocationKey, []byte("{}")); err != nil && !errors.Is(err, kvstore.ErrConflict) {
			return kvstore.Condition{}, err
		}
		if mark, err := l.Store.Get(ctx, allocationKey); !errors.Is(err, kvstore.ErrNotFound) {
			return kvstore.Condition{Key: allocationKey, Revision: mark.Revision}, err
		}
	}
}

// abortAllocation abandons an allocation, and reports whether another one was stored
// first. If etcd is unavailable, the next allocation deletes the key.
func (l *localCluster) abortAllocation(ctx context.Context, mark kvstore.Condition) (overtaken bool) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	err := l.Store.Txn(ctx, []kvstore.Condition{mark}, []kvstore.Op{{Kind: kvstore.OpDelete, Key: allocationKey}})
	return errors.Is(err, kvstore.ErrConflict)
}

func (m *recordMaintainer) settle(ctx context.Context, known records.Peer, now identity.ClusterInfo) error {
	local, err := m.node.describe(ctx)
	if err != nil {
		return err
	}
	p, found, err := m.records.Get(ctx, known.Name())
	if err != nil || !found || p.User != known.User || p.State == records.Left {
		return err
	}
	if err := p.CheckAliases(); err != nil {
		return err
	}
	peer := preflight.Side{Info: now, Store: p.StoreEndpoints, Endpoints: p.Endpoints}
	// Check before writing, because another agent has usually done the work.
	a, err := local.aliasesFor(ctx, p.Peer, peer, previewWait)
	if err != nil || (slices.Equal(a.Aliases, p.Aliases) && a.Real.Equal(p.RealIPs) && p.Settled(now, local.Cluster())) {
		return err
	}
	err = local.writeWithAliases(ctx, &p.Peer, peer, []kvstore.Condition{{
		Key: records.PeerKey(p.Name()), Revision: p.Revision,
	}})
	if errors.Is(err, kvstore.ErrConflict) {
		return nil // the change to the record triggers another call
	}
	return err
}
