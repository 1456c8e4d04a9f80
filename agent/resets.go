package agent

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"time"

	"causeway/agent/internal/resets"
	"causeway/agent/internal/sections"
	"causeway/clustermesh/table"
	"causeway/lb/l7/state"
)

// resetsPart resets the connections to dead nodes' backends, and to the standbys of
// active-passive Services after a failback.
type resetsPart struct {
	noClose
	cfg          Config
	log          *slog.Logger
	tables       *table.Tables
	store        *storePart
	datapath     *datapathPart
	node         *nodePart
	services     *servicesPart
	pathCheck    *pathCheckPart
	gatewayProxy *gatewayProxyPart
	l7Proxy      *l7ProxyPart
}

func (p *resetsPart) Start(ctx context.Context, r *runner) error {
	bpf := p.datapath.bpf
	l7 := p.l7Proxy.proxies
	gateway := p.gatewayProxy.proxies
	resetter := resets.New(resets.Config{
		Tables: p.tables, Self: p.node.info.NodeName(), View: p.services.balancer.View,
		File: filepath.Join(p.cfg.StateDir, "outages.json"), Log: p.log,
		Sockets: bpf.ResetSockets, External: bpf.ResetExternal,
		Proxies: func(ctx context.Context, outages []state.Outage, counts []int) error {
			return errors.Join(l7.Reset(ctx, outages, counts), gateway.Reset(ctx, outages, counts))
		},
	})

	started := time.Now()
	failbacks := resets.NewFailbacks(resets.FailbackConfig{
		Tables: p.tables, Cluster: p.cfg.Cluster.Name, Log: p.log,
		Synced: func(cluster string) bool {
			return p.store.channels.AllUsable(started) && p.store.channels.Settled(cluster)
		},
		Verify: p.pathCheck.checker.Verify, Selects: bpf.Frontends().Selects, Reset: bpf.ResetActive,
		Proxies: []resets.ProxyFailback{l7.FailBack, gateway.FailBack},
	})

	r.api.AddReadings(func(readings *sections.Readings) error {
		readings.Resets = resetter.Counts()
		readings.Failbacks = failbacks.Counts()
		return nil
	})
	r.problems.Register(resetter.Problems, failbacks.Problems)
	r.Go(resetter.Run, failbacks.Run)
	return nil
}
