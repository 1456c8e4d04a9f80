package agent

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/services"
	"causeway/agent/internal/wallclock"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/tunnel/transit"
	"causeway/tunnel/underlay"
)

// followersPart creates the followers that apply etcds to the tables, and runs the
// one for the local etcd.
type followersPart struct {
	noClose
	cfg         Config
	log         *slog.Logger
	clock       wallclock.Clock
	tables      *table.Tables
	refusals    *table.Refusals
	roster      *clustermesh.Roster
	channels    *peers.Channels
	transit     *transit.Client
	origin      datapath.Origin
	blackholes  blackholeRoutes
	reachedIPs  *underlay.Reached
	claims      *clustermesh.Claims
	own         *clustermesh.Own
	lastKnown   *lastKnownPart
	gatewayRows *gatewayrows.Rows
	balancer    *services.Deriver
	allocator   *identity.Allocator
	exporter    *clustermesh.Exporter
	prune       *prunePart

	// ranges serializes rangesChanged, which every follower may call.
	ranges sync.Mutex
}

func (p *followersPart) Start(ctx context.Context, r *runner) error {
	own := p.channels.Own()
	own.Follower = p.newFollower(ctx, own)
	r.Go(own.Follower.Run, p.heartbeat)
	return nil
}

// newFollower returns the Follower that applies a channel to the tables.
func (p *followersPart) newFollower(ctx context.Context, c *peers.Channel) *clustermesh.Follower {
	cfg := clustermesh.FollowerConfig{
		Cluster: c.Cluster, ID: c.ID, IDAlias: c.Peer().IDAlias, Path: c.Peer().Path,
		Import: c.Peer().Scope.Import,
		Self:   identity.NodeName{Cluster: p.cfg.Cluster.Name, Node: p.cfg.Node.Name},
		Store:  c.Store, Tables: p.tables, Refusals: p.refusals, Claims: p.claims, Log: p.log,
		Synced:   func() { p.prune.storeSynced(ctx, c) },
		Own:      func(keys []string, complete bool) { p.own.Own(ctx, keys, complete) },
		Disputed: func(keys []string) { p.own.Disputed(ctx, keys) },
		Changed:  p.rangesChanged,
		StoreAt:  p.channels.StoreAt,
		Journal:  p.lastKnown.ofChannel(c),
		Restored: func() { p.prune.storeRestored(ctx, c) },
	}
	if c.Local {
		// Only for the local cluster: an exporter also prunes a peer's state from
		// Kubernetes, which the maps do not show.
		cfg.Fresh = p.origin.Empty
		cfg.Restored = func() {
			if err := p.gatewayRows.RestoreLastKnown(); err != nil {
				p.log.Error("failed to restore the gateway rows; the proxies get no updates until etcd returns",
					"error", err)
			}
			p.channels.SetOwnListed()
			p.prune.storeRestored(ctx, c)
		}
		cfg.Applied = func(batch kvstore.Batch) {
			p.allocator.Observe(batch)
			p.channels.SetOwnListed()
		}
		cfg.Changed = func() {
			p.transit.Kick()
			p.ownRangesChanged(ctx)
			p.rangesChanged()
		}
	}
	if c.Local && p.exporter != nil {
		cfg.Exported = p.exporter.Observe
	}
	return clustermesh.NewFollower(cfg)
}

// heartbeat writes the cluster's heartbeat to etcd when it is this node's turn.
func (p *followersPart) heartbeat(ctx context.Context) error {
	own := p.channels.Own()
	return clustermesh.BeatInTurn(ctx, own.Store, p.cfg.Node.Name, p.clock.Now, func() time.Duration {
		state := own.Follower.State()
		if state.Info == nil || state.Restored {
			return 0 // not yet known to be this cluster's etcd
		}
		return time.Since(state.Heartbeat)
	}, p.roster.Rank)
}

// ownRangesChanged passes the pod ranges in the cluster's etcd to the source of
// this node's entries.
func (p *followersPart) ownRangesChanged(ctx context.Context) {
	if info := p.channels.Own().Follower.State().Info; info != nil && info.ByAddress() && p.cfg.Cluster.RouteByAddress {
		p.own.SetRanges(ctx, info.PodCIDRs)
	}
}

// rangesChanged blackholes the mesh's CIDRs, so that only known addresses in
// them are reachable, and rechecks which addresses services may have. The
// previous run's CIDRs are kept until every cluster has announced its own.
func (p *followersPart) rangesChanged() {
	p.balancer.RecheckAddresses()
	p.ranges.Lock()
	defer p.ranges.Unlock()
	ranges := p.claims.Blackholes()
	unannounced := func(c *peers.Channel) bool {
		state := c.Follower.State()
		return state.Info == nil || state.Restored
	}
	if slices.ContainsFunc(p.channels.All(), unannounced) {
		earlier, err := p.blackholes.Blackholes()
		if err != nil {
			p.log.Error("failed to update routes; packets to unassigned mesh addresses may follow the default route",
				"error", err)
			return
		}
		ranges = slices.Concat(ranges, earlier)
	}
	if p.reachedIPs != nil {
		p.reachedIPs.SetMesh(slices.Concat(ranges, p.claims.Ranges()), p.claims.SharedRanges())
	}
	if err := p.blackholes.SetBlackholes(ranges); err != nil {
		p.log.Error("failed to update routes; packets to unassigned mesh addresses may follow the default route",
			"error", err)
	}
}
