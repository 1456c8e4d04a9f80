package agent

import (
	"context"
	"errors"
	"path/filepath"

	"causeway/agent/api"
	"causeway/agent/internal/resets"
	"causeway/lb/l7/state"
)

// setupResets prepares resetting the connections to dead nodes' backends. It needs
// the proxies.
func (a *agent) setupResets() {
	a.resets = resets.New(resets.Config{
		Tables: a.tables, Self: a.node.NodeName(), View: a.balancer.View,
		File: filepath.Join(a.cfg.StateDir, "outages.json"), Log: a.log,
		Sockets: a.datapath.ResetSockets, External: a.datapath.ResetExternal,
		Proxies: func(ctx context.Context, outages []state.Outage, counts []int) error {
			return errors.Join(a.proxies.Reset(ctx, outages, counts), a.gatewayProxies.Reset(ctx, outages, counts))
		},
	})
	a.reconcilers.AskAs(api.ProblemDatapath, a.resets.Problems)
}
