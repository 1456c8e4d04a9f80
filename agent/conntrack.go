package agent

import (
	"context"
	"net/netip"

	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/observe/api"
	"causeway/tunnel/host"
)

// conntrackPart limits each pod's use of netfilter's conntrack, and reports it.
type conntrackPart struct {
	noClose
	cfg      Config
	tables   *table.Tables
	firewall *host.Firewall

	guard *host.ConntrackGuard
}

func (p *conntrackPart) Start(_ context.Context, r *runner) error {
	p.guard = p.firewall.ConntrackGuard(func(ip netip.Addr) bool { return podAt(p.tables, ip) != "" })
	r.ReportResources(p.usage)
	r.problems.Register(p.problems)
	r.Go(infallible(p.guard.Run))
	return nil
}

func (p *conntrackPart) drops() (host.ConntrackDrops, error) {
	drops, err := p.firewall.ConntrackDrops()
	entries, ports, _ := p.guard.Usage()
	drops.OverShare = entries.Rejected + ports.Rejected
	return drops, err
}

func (p *conntrackPart) problems() problem.List {
	if _, _, err := p.guard.Usage(); err != nil && !p.cfg.Cluster.Chained {
		return problem.List{problem.New(problem.Datapath, "cannot limit each pod's share of conntrack: %v", err)}
	}
	return nil
}

func (p *conntrackPart) usage() (all []api.ResourceUsage) {
	add := func(name string, u host.ConntrackUsage) {
		all = append(all, api.ResourceUsage{
			Name: name, Used: u.Used, Capacity: u.Capacity, Lost: u.Dropped + u.Rejected,
			Heaviest: consumerName(p.tables, u.Heaviest), HeaviestUsed: u.HeaviestUsed,
		})
	}
	entries, ports, _ := p.guard.Usage()
	add("nf-conntrack", entries)
	if !p.cfg.Cluster.Chained && p.cfg.Masquerade.enabled() {
		add("masquerade-ports", ports)
	}
	return all
}
