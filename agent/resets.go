package agent

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"

	"causeway/agent/api"
	"causeway/agent/internal/resets"
	"causeway/clustermesh/table"
	"causeway/lb/l7/state"
)

// resetsPart resets the connections to dead nodes' backends.
type resetsPart struct {
	noClose
	cfg          *Config
	log          *slog.Logger
	tables       *table.Tables
	datapath     *datapathPart
	node         *nodePart
	services     *servicesPart
	gatewayProxy *gatewayProxyPart
	l7Proxy      *l7ProxyPart
}

func (p *resetsPart) Start(ctx context.Context, r *runner) error {
	bpf, l7, gateway := p.datapath.bpf, p.l7Proxy.proxies, p.gatewayProxy.proxies
	resetter := resets.New(resets.Config{
		Tables: p.tables, Self: p.node.info.NodeName(), View: p.services.balancer.View,
		File: filepath.Join(p.cfg.StateDir, "outages.json"), Log: p.log,
		Sockets: bpf.ResetSockets, External: bpf.ResetExternal,
		Proxies: func(ctx context.Context, outages []state.Outage, counts []int) error {
			return errors.Join(l7.Reset(ctx, outages, counts), gateway.Reset(ctx, outages, counts))
		},
	})
	r.api.Resets = resetter.Counts
	r.Report(api.ProblemDatapath, resetter.Problems)
	r.Go(resetter.Run)
	return nil
}
