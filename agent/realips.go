package agent

import (
	"context"

	"causeway/agent/api"
	"causeway/agent/internal/realips"
	"causeway/clustermesh/table"
	"causeway/tunnel"
)

// realIPsPart lets the host reach the real IPs of peers that are routed by address.
type realIPsPart struct {
	cfg    *Config
	tables *table.Tables
	store  *storePart
	routes *routesPart
	upkeep *upkeepPart
	node   *nodePart

	rules *tunnel.PeerNodeRules
}

func (p *realIPsPart) Start(_ context.Context, r *runner) (err error) {
	if p.rules, err = tunnel.NewPeerNodeRules(p.cfg.Cluster.PodCIDRs); err != nil {
		return err
	}
	keeper := &realips.Keeper{
		Tables: p.tables, Shared: p.node.claims.Shared, SetPod: p.routes.kernel.SetPod, SetNodes: p.rules.Set,
		Complete: func() bool { return p.store.allPeers(p.store.channels.IsUsable) },
	}
	p.routes.kernel.HasPod = keeper.HasPod
	r.Report(api.ProblemDatapath, keeper.Problems)
	r.Go(keeper.RoutePods)
	if p.cfg.Cluster.RouteByAddress {
		p.upkeep.checks.Add(p.rules.Keep)
		r.Go(keeper.ListNodes)
	}
	return nil
}

func (p *realIPsPart) Close() error { return p.rules.Close() }
