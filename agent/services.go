package agent

import (
	"context"
	"log/slog"
	"net"

	"causeway/agent/services"
	"causeway/clustermesh/table"
)

// servicesPart derives the frontends and targets that this node translates.
type servicesPart struct {
	noClose
	cfg      *Config
	log      *slog.Logger
	tables   *table.Tables
	refusals *table.Refusals
	cilium   *ciliumPart
	store    *storePart
	routes   *routesPart
	node     *nodePart

	balancer *services.Deriver
}

func (p *servicesPart) Start(_ context.Context, r *runner) error {
	guard := services.Guard(p.cfg.Cluster.Name, p.tables, p.node.claims, p.store.channels.StoreAt)
	p.balancer = services.New(p.tables, p.node.info, guard, p.refusals)
	p.setupChainedL7()
	r.api.Services = &services.Declarer{
		Tables: p.tables, Store: p.store.etcd, Cluster: p.cfg.info(), Refusals: p.refusals,
		Guard:      services.Guard(p.cfg.Cluster.Name, p.tables, p.node.claims, p.store.channels.StoreAt),
		Kubernetes: p.cfg.Kubernetes.Enabled(),
	}
	r.Go(p.balancer.Run)
	return nil
}

// setupChainedL7 lets a numbered node balance global Services at L7, unless
// another load balancer takes cluster IPs where netfilter cannot prevent it.
func (p *servicesPart) setupChainedL7() {
	if !p.node.info.Chained || !p.node.info.Numbered() {
		return
	}
	if p.cilium.primary {
		p.balancer.EnableGlobalL7()
		p.balancer.EnableShadowL7()
		return
	}
	for _, name := range []string{"kube-ipvs0", "cilium_host"} {
		if _, err := net.InterfaceByName(name); err == nil {
			return
		}
	}
	p.balancer.EnableGlobalL7()
	if err := p.routes.locals.Untrack(); err != nil {
		p.log.Error("failed to update the firewall; kube-proxy may take connections to L7 Services", "error", err)
	}
}
