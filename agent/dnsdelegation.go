package agent

import (
	"context"

	"causeway/agent/internal/delegation"
	"causeway/agent/internal/problems"
	"causeway/clustermesh/table"
	"causeway/lb/globaldns"
)

// dnsDelegationPart checks that the global DNS zones are delegated to the clusters.
type dnsDelegationPart struct {
	noClose
	cfg       Config
	tables    *table.Tables
	globalDNS *globalDNSPart
}

func (p *dnsDelegationPart) Start(_ context.Context, r *runner) error {
	cfg := p.cfg.GlobalDNS
	resolvers, err := globaldns.ParseResolvers(cfg.Resolvers)
	if err != nil || len(cfg.Zones) == 0 {
		return err
	}
	monitor := &delegation.Monitor{
		Describe: p.globalDNS.describe, Nodes: p.countNodes, Resolvers: resolvers, OnRequest: cfg.SkipDelegationCheck,
	}
	r.api.DNSDelegation = monitor
	r.problems.RegisterSection(problems.Delegations, monitor.Section)
	r.Go(infallible(monitor.Run))
	return nil
}

func (p *dnsDelegationPart) countNodes() (n int) {
	nodes := p.tables.Nodes
	for range nodes.Prefix(p.tables.DB.ReadTxn(), nodes.ByKey(p.cfg.Cluster.Name+"/")) {
		n++
	}
	return n
}
