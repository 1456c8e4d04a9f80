package agent

import (
	"context"
	"log/slog"
	"slices"

	"causeway/agent/internal/peers"
	"causeway/agent/internal/proxy"
	"causeway/agent/internal/services"
	"causeway/agent/internal/vacate"
	"causeway/clustermesh"
	"causeway/clustermesh/reconcile"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/lb"
	"causeway/observe/api"
)

// vacatePart keeps an IP from passing to another pod while this node may still balance
// connections to its former one.
type vacatePart struct {
	noClose
	cfg            Config
	log            *slog.Logger
	tables         *table.Tables
	channels       *peers.Channels
	bpf            *datapath.Datapath
	own            *clustermesh.Own
	balancer       *services.Deriver
	awaitVacated   *callback[func(context.Context, identity.Endpoint) error]
	gatewayProxies *proxy.Proxies
	podProxies     *proxy.Proxies

	// targets is the reconciler that flush waits for. It writes through the guard.
	targets callback[*reconcile.Reconciler[lb.Target]]

	guard   *vacate.Guard
	proxies vacate.Proxies
	fences  vacate.Fences
}

func (p *vacatePart) Start(_ context.Context, r *runner) error {
	p.proxies, p.fences = allProxies{p.podProxies, p.gatewayProxies}, p.bpf.Fences()
	p.protect(r, p.bpf.Addresses(), p.bpf.Targets())
	p.awaitVacated.set(p.admit)
	return nil
}

func (p *vacatePart) protect(r *runner, addresses vacate.AddressMap, inherited vacate.Inherited) {
	r.require(&p.targets)

	p.guard = vacate.New(vacate.Config{
		Tables: p.tables, Addresses: addresses, Inherited: inherited, Flush: p.flush, Log: p.log,
		Proxies: p.proxies, Fences: p.fences, Derived: p.channels.IsUsable, Chained: p.cfg.Cluster.Chained,
	})
	r.Go(p.guard.Run)
}

// flush follows the removal of a backend from the tables to the kernel.
func (p *vacatePart) flush(ctx context.Context, prune bool) error {
	if err := p.balancer.Flush(ctx); err != nil {
		return err
	}

	if prune {
		p.targets.get().Prune()
	}
	return p.targets.get().Flush(ctx)
}

// allProxies implements vacate.Proxies.
type allProxies []*proxy.Proxies

func (all allProxies) Behind() bool { return slices.ContainsFunc(all, (*proxy.Proxies).Behind) }

func (all allProxies) Flush(ctx context.Context) error {
	for _, proxies := range all {
		if err := proxies.Readers.Flush(ctx); err != nil {
			return err
		}
	}
	return nil
}

// admit returns once a new pod can get no connection that is meant for an earlier one.
func (p *vacatePart) admit(ctx context.Context, ep identity.Endpoint) error {
	if ep.Found() {
		return nil // It is running already, and may be a backend.
	}

	published := make(chan struct{})
	p.own.After(ctx, func() { close(published) })
	select {
	case <-published:
	case <-ctx.Done():
		return ctx.Err()
	}

	if err := p.guard.Admit(ctx, ep); err != nil {
		return api.Unavailable("pod %s waits, because its IP may still be an earlier pod's backend: %w", ep.ID(), err)
	}
	return nil
}
