package agent

import (
	"context"
	"errors"
	"log/slog"
	"path/filepath"
	"time"

	"causeway/agent/internal/pathcheck"
	"causeway/agent/internal/peers"
	"causeway/agent/internal/proxy"
	"causeway/agent/internal/resets"
	"causeway/agent/internal/sections"
	"causeway/agent/internal/services"
	"causeway/clustermesh/table"
	"causeway/datapath"
	"causeway/identity"
	"causeway/lb/l7/state"
)

// resetsPart resets the connections to dead nodes' backends, and to the standbys of
// active-passive Services after a failback.
type resetsPart struct {
	noClose
	cfg            Config
	log            *slog.Logger
	tables         *table.Tables
	channels       *peers.Channels
	bpf            *datapath.Datapath
	node           identity.Node
	balancer       *services.Deriver
	pathCheck      *pathcheck.Checker
	gatewayProxies *proxy.Proxies
	podProxies     *proxy.Proxies
}

func (p *resetsPart) Start(ctx context.Context, r *runner) error {
	l7 := p.podProxies
	gateway := p.gatewayProxies
	resetter := resets.New(resets.Config{
		Tables: p.tables, Self: p.node.NodeName(), View: p.balancer.View,
		File: filepath.Join(p.cfg.StateDir, "outages.json"), Log: p.log,
		Sockets: p.bpf.ResetSockets, External: p.bpf.ResetExternal,
		Proxies: func(ctx context.Context, outages []state.Outage, counts []int) error {
			return errors.Join(l7.Reset(ctx, outages, counts), gateway.Reset(ctx, outages, counts))
		},
	})

	started := time.Now()
	failbacks := resets.NewFailbacks(resets.FailbackConfig{
		Tables: p.tables, Cluster: p.cfg.Cluster.Name, Log: p.log,
		Synced: func(cluster string) bool {
			return p.channels.AllUsable(started) && p.channels.Settled(cluster)
		},
		Verify: p.pathCheck.Verify, Selects: p.bpf.Frontends().Selects, Reset: p.bpf.ResetActive,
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
