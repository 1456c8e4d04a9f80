package agent

import (
	"context"
	"log/slog"

	"causeway/agent/internal/gateway/restricted"
	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/proxy"
	"causeway/clustermesh"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/internal/problem"
	"causeway/tunnel/host"
	"causeway/tunnel/upkeep"
)

// restrictionsPart keeps traffic from bypassing the Services' access controls.
type restrictionsPart struct {
	cfg         Config
	log         *slog.Logger
	tables      *table.Tables
	cilium      ciliumSetup
	channels    *peers.Channels
	bpf         *datapath.Datapath
	upkeep      *upkeep.Upkeep
	own         *clustermesh.Own
	gatewayRows *gatewayrows.Rows
	podProxies  *proxy.Proxies

	rules *host.RestrictedRules
}

func (p *restrictionsPart) Start(_ context.Context, r *runner) (err error) {
	if p.rules, err = host.NewRestrictedRules(p.cfg.Cluster.ServiceCIDRs...); err != nil {
		return err
	}
	keeper := restricted.New(restricted.Config{
		Tables: p.tables, Cluster: p.cfg.Cluster.Name, Log: p.log,
		Complete: p.channels.OwnUsable(),
		SetRules: p.rules.Set, Reset: p.bpf.ResetUnproxied,
		ProxyOutage: p.podProxies.Outage, Cilium: p.cilium.primary,
		Publish: p.own.SetBypasses,
	})
	p.upkeep.Add(p.rules.Keep)
	r.problems.Register(keeper.Closed, keeper.Bypasses, p.outdated, keeper.Withheld)
	r.Go(keeper.Run)
	return nil
}

func (p *restrictionsPart) Close() error { return p.rules.Close() }

// outdated reports a node that has started without etcd, in a cluster with routes.
func (p *restrictionsPart) outdated() problem.List {
	if rows := p.gatewayRows; !rows.Restored() || rows.Listed() {
		return nil
	}
	return problem.List{problem.New(problem.Policy,
		"this node uses the access controls that it last saved, and lacks any newer ones until it "+
			"reads etcd")}
}
