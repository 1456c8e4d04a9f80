package agent

import (
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/agent/peers"
	"causeway/clustermesh"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/tunnel/transit"
)

// newFollower returns the Follower that applies a channel to the tables.
func (a *agent) newFollower(ctx context.Context, c *peers.Channel) *clustermesh.Follower {
	cfg := clustermesh.FollowerConfig{
		Cluster: c.Cluster, ID: c.ID, Path: c.Peer().Path,
		Self:  identity.NodeName{Cluster: a.cfg.Cluster.Name, Node: a.cfg.Node.Name},
		Store: c.Store, Tables: a.tables, Refusals: a.refusals, Claims: a.claims, Log: a.log,
		Synced:   func() { a.storeSynced(ctx, c) },
		Own:      func(keys []string, complete bool) { a.local.Own(ctx, keys, complete) },
		Disputed: func(keys []string) { a.local.Disputed(ctx, keys) },
		Changed:  a.rangesChanged,
	}
	if c.Local {
		listed := sync.OnceFunc(func() { close(a.ownListed) })
		cfg.Applied = func(batch kvstore.Batch) {
			a.alloc.Observe(batch)
			listed()
		}
		cfg.Changed = func() {
			a.transit.Kick()
			a.ownRangesChanged(ctx)
			a.rangesChanged()
		}
	}
	if c.Local && a.exporter != nil {
		cfg.Exported = a.exporter.Observe
	}
	return clustermesh.NewFollower(cfg)
}

// followOwn starts watching the local etcd.
func (a *agent) followOwn(ctx context.Context, tasks *errgroup.Group) {
	own := a.own()
	tasks.Go(func() error { return own.Follower.Run(ctx) })
	tasks.Go(func() error { return a.followRoster(ctx) })
	tasks.Go(func() error {
		return clustermesh.BeatInTurn(ctx, own.Store, a.cfg.Node.Name, a.clock.Now, func() time.Duration {
			state := own.Follower.State()
			if state.Info == nil {
				return 0 // not yet known to be this cluster's etcd
			}
			return time.Since(state.Heartbeat)
		}, a.roster.Rank)
	})
}

// followPeers starts watching the peers' etcds: those saved by the previous run
// at once, and then those in the peer records.
func (a *agent) followPeers(ctx context.Context, tasks *errgroup.Group) error {
	a.own().Follower = a.newFollower(ctx, a.own())
	k := a.cfg.KVStore
	a.peers = peers.New(ctx, peers.Config{
		Self: a.node.NodeName(), Channels: a.channels, Tables: a.tables, Refusals: a.refusals, Claims: a.claims,
		Dir: a.cfg.peersDir(), Quota: a.cfg.Peering.Quota, MeshPort: a.cfg.Gossip.MeshPort,
		Endpoints: k.Endpoints, CAFile: k.CAFile, CertFile: k.CertFile, KeyFile: k.KeyFile, RenewOwn: a.renewOwn(),
		Follow: a.newFollower, DialProxy: a.peering.DialEtcdProxy, Changed: a.peersChanged,
		Aliased: func(ids []int) { a.local.SetAliased(ctx, ids) }, Networks: a.networks,
		StoreDialer: a.peering.StoreDialer, OwnTransit: a.peering.OwnTransit,
		TransitStatus: func(cluster string) transit.PeerStatus { return a.transit.Status().Peer(cluster) },
		Gossip:        a.life.gossip, Peering: a.peering, Links: a.links, Ports: a.ports, Now: a.clock.Now, Log: a.log,
	})
	if err := a.peers.Restore(); err != nil {
		return err
	}
	tasks.Go(func() error { return a.peers.Run(ctx) })
	return nil
}

// peersChanged updates the state that depends on the set of peers.
func (a *agent) peersChanged() {
	a.transit.Kick()
	a.rangesChanged()
	a.reconcilers.Prune()
}

// storeSynced handles the completion of a channel's initial listing.
func (a *agent) storeSynced(ctx context.Context, c *peers.Channel) {
	if c.Local {
		a.ownStoreSynced(ctx)
		return
	}
	a.markSynced(ctx, c.ID)
}

// markSynced marks a cluster as synced once all rows derived from its entries
// are in the tables. Any of its kernel state that is not in the tables is then
// stale.
func (a *agent) markSynced(ctx context.Context, id identity.ClusterID) {
	a.local.After(ctx, func() {
		a.balancer.After(ctx, func() {
			a.tunnels.After(ctx, func() { a.prune(id) })
		})
	})
}

// prune triggers the removal of a cluster's stale state.
func (a *agent) prune(id identity.ClusterID) {
	a.channels.SetSynced(id)
	a.transit.Kick()
	a.reconcilers.Prune()
}

// rangesChanged blackholes the mesh's CIDRs, so that only known addresses in
// them are reachable, and rechecks which addresses services may have. The
// previous run's CIDRs are kept until every cluster has announced its own.
func (a *agent) rangesChanged() {
	a.balancer.RecheckAddresses()
	a.ranges.Lock()
	defer a.ranges.Unlock()
	ranges := a.claims.Ranges()
	if slices.ContainsFunc(a.channels.All(), func(c *peers.Channel) bool { return c.Follower.State().Info == nil }) {
		earlier, err := a.datapath.Blackholes()
		if err != nil {
			a.log.Error("failed to update routes; packets to unassigned mesh addresses may follow the default route",
				"error", err)
			return
		}
		ranges = slices.Concat(ranges, earlier)
	}
	if err := a.datapath.SetBlackholes(ranges); err != nil {
		a.log.Error("failed to update routes; packets to unassigned mesh addresses may follow the default route",
			"error", err)
	}
}
