package agent

import (
	"context"

	"golang.org/x/sync/errgroup"

	"causeway/agent/internal/gatewayrows"
)

// setupGateway creates the source of the gateway tables. Whenever
// a.gatewayRows.Complete changes, the reconcilers are asked to prune.
func (a *agent) setupGateway() error {
	a.gatewayRows = gatewayrows.New(gatewayrows.Config{Tables: a.tables, Store: a.own().Store, Changed: a.reconcilers.Prune, Log: a.log})
	a.reconcilers.Ask(a.gatewayRows.Problems)
	return nil
}

// startGateway serves the gateway rows in this cluster's etcd.
func (a *agent) startGateway(ctx context.Context, tasks *errgroup.Group) {
	tasks.Go(func() error { return a.gatewayRows.Run(ctx) })
}
