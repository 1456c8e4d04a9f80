package agent

import (
	"context"
	"slices"

	"causeway/agent/internal/limitations"
	"causeway/agent/internal/problems"
	"causeway/clustermesh/table"
	"causeway/internal/problem"
	"causeway/k8s/watch"
)

// limitationsPart reports the limitations of chained mode that apply to this node.
type limitationsPart struct {
	noClose
	cfg        Config
	tables     *table.Tables
	kubernetes *watch.Source
}

func (p *limitationsPart) Start(_ context.Context, r *runner) error {
	// Other features report limitations too, in any mode.
	r.problems.Acknowledge(p.cfg.Acknowledge)

	if !p.cfg.Cluster.Chained {
		return nil
	}
	r.problems.RegisterAt(problems.Limitations, p.find)
	return nil
}

func (p *limitationsPart) find() problem.List {
	source := p.kubernetes
	if source == nil {
		return nil
	}

	peers := slices.Collect(p.tables.Peers.Objects(p.tables.DB.ReadTxn()))
	return limitations.ClientIPPreserved(peers, watch.PreservingClientIPs(source))
}
