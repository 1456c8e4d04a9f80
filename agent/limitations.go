package agent

import (
	"context"
	"slices"

	"causeway/agent/internal/limitations"
	"causeway/clustermesh/table"
	"causeway/k8s/watch"
	"causeway/observe/api"
)

// limitationsPart reports the limitations of chained mode that apply to this node.
type limitationsPart struct {
	noClose
	cfg        *Config
	tables     *table.Tables
	kubernetes *kubernetesPart
}

func (p *limitationsPart) Start(_ context.Context, r *runner) error {
	if !p.cfg.Cluster.Chained {
		return nil
	}
	r.api.Limitations = p.find
	r.api.Acknowledged = p.cfg.Acknowledge
	return nil
}

func (p *limitationsPart) find() []api.Problem {
	source := p.kubernetes.source
	if source == nil {
		return nil
	}

	peers := slices.Collect(p.tables.Peers.Objects(p.tables.DB.ReadTxn()))
	return limitations.ClientIPPreserved(peers, watch.PreservingClientIPs(source))
}
