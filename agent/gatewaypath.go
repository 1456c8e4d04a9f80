package agent

import (
	"context"
	"log/slog"

	"causeway/agent/api"
	gatewaypath "causeway/agent/internal/gateway/path"
	"causeway/agent/pods"
	"causeway/agent/services"
	"causeway/clustermesh/table"
	"causeway/tunnel"
)

// gatewayPathPart directs Gateways' addresses to the gateway proxy, and announces
// load balancer addresses.
type gatewayPathPart struct {
	cfg         *Config
	log         *slog.Logger
	tables      *table.Tables
	store       *storePart
	datapath    *datapathPart
	routes      *routesPart
	upkeep      *upkeepPart
	node        *nodePart
	gatewayRows *gatewayRowsPart

	path  *gatewaypath.Path
	rules *tunnel.GatewayRules
}

func (p *gatewayPathPart) Start(_ context.Context, r *runner) error {
	routes, err := tunnel.NewVirtualIPs(p.routes.locals)
	if err != nil {
		return err
	}
	p.rules, err = tunnel.NewGatewayRules(tunnel.GatewayRulesConfig{
		Chained: p.cfg.Cluster.Chained, Tunnel: p.datapath.device.Name, PodLinks: pods.LinkPrefix,
		NoMasquerade: !p.cfg.Masquerade.enabled(),
	})
	if err != nil {
		return err
	}
	solicited := new(tunnel.Solicited)
	p.path = gatewaypath.New(gatewaypath.Config{
		Tables: p.tables, Node: p.node.info, Gateway: p.datapath.bpf.Gateway(), Log: p.log,
		Routes: routes, Rules: p.rules, Solicited: solicited,
		Synced:     func() bool { return p.store.channels.IsSynced(p.cfg.Cluster.ID) },
		Complete:   p.gatewayRows.rows.Complete,
		Restored:   func() bool { return p.gatewayRows.rows.Restored() && p.store.channels.IsUsable(p.cfg.Cluster.ID) },
		Guard:      services.Guard(p.cfg.Cluster.Name, p.tables, p.node.claims, p.store.channels.StoreAt),
		SetSubnets: p.node.own.SetSubnets,
		Reserved:   p.cfg.workloadAPIAddresses(),
	})
	p.upkeep.checks.Add(routes.Keep)
	p.upkeep.checks.Add(p.rules.Keep)
	p.upkeep.checks.Add(solicited.Keep)
	r.api.Announcements = p.path.Announcements
	r.reconcilers.OnPrune(p.path.Again)
	r.Report(api.ProblemGateway, p.path.Problems)
	r.Go(p.path.Run)
	return nil
}

func (p *gatewayPathPart) Close() error {
	_ = p.rules.Close()
	return nil
}
