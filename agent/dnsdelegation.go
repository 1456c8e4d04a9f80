package agent

import (
	"context"
	"net/http"

	"causeway/agent/internal/delegation"
	"causeway/agent/internal/problems"
	"causeway/clustermesh/table"
	"causeway/lb/globaldns"
	"causeway/observe/api"
)

// dnsDelegationPart checks that the global DNS zones are delegated to the clusters.
type dnsDelegationPart struct {
	noClose
	cfg         Config
	tables      *table.Tables
	describeDNS func() api.GlobalDNS

	// monitor is nil without zones.
	monitor *delegation.Monitor
}

func (p *dnsDelegationPart) Start(_ context.Context, r *runner) error {
	r.api.AddRoute("GET "+api.PathDNSDelegation, p.serveCheck)

	cfg := p.cfg.GlobalDNS
	resolvers, err := globaldns.ParseResolvers(cfg.Resolvers)
	if err != nil || len(cfg.Zones) == 0 {
		return err
	}
	p.monitor = &delegation.Monitor{
		Describe: p.describeDNS, Nodes: p.countNodes, Resolvers: resolvers, OnRequest: cfg.SkipDelegationCheck,
	}
	r.problems.RegisterSection(problems.Delegations, p.monitor.Section)
	r.Go(infallible(p.monitor.Run))
	return nil
}

func (p *dnsDelegationPart) serveCheck(w http.ResponseWriter, r *http.Request) {
	results := []api.DNSDelegation{}
	if p.monitor != nil {
		results = p.monitor.Check(r.Context())
	}
	api.Answer(w, results, nil)
}

func (p *dnsDelegationPart) countNodes() (n int) {
	nodes := p.tables.Nodes
	for range nodes.Prefix(p.tables.DB.ReadTxn(), nodes.ByKey(p.cfg.Cluster.Name+"/")) {
		n++
	}
	return n
}
