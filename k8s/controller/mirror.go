package controller

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/internal/wait"
	"causeway/k8s/watch"
)

const upgradeCheckInterval = 30 * time.Second

// startMirror writes mirrored EndpointSlices, derived Services and ServiceImports
// for agents, and revokes the access that their predecessors needed for that.
func (c *controller) startMirror(ctx context.Context, tasks *errgroup.Group) error {
	guard, err := watch.NewMirrorGuard(c.rest)
	if err != nil {
		return err
	}
	c.nodes.HandleExchange(watch.MirrorService, guard.Handle)
	tasks.Go(func() error {
		for wait.Sleep(ctx, upgradeCheckInterval) {
			if err := guard.EndUpgrade(ctx, c.NodeAPI.Namespace); err != nil && ctx.Err() == nil {
				c.Log.Warn("failed to check the ClusterRoleBinding "+watch.UpgradeBindingName+"; will retry", "error", err)
			}
		}
		return nil
	})
	return nil
}
