package controller

import (
	"context"

	"golang.org/x/sync/errgroup"

	"causeway/k8s/nodecidrs"
)

// startNodeCIDRs runs outside the election, so that it does not depend on etcd.
func (c *controller) startNodeCIDRs(ctx context.Context, tasks *errgroup.Group) error {
	if len(c.NodeCIDRs.CIDRs) == 0 {
		return nil
	}
	client, err := nodecidrs.NewClient(c.rest, c.Holder.Namespace)
	if err != nil {
		return err
	}
	allocator := nodecidrs.Allocator{Client: client, Pools: c.NodeCIDRs, Log: c.Log}
	tasks.Go(func() error { allocator.Run(ctx); return nil })
	return nil
}
