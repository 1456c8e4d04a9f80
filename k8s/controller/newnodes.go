package controller

import (
	"context"

	"golang.org/x/sync/errgroup"

	"causeway/k8s/newnodes"
)

// startTainter runs outside the election, so that it does not depend on etcd.
func (c *controller) startTainter(ctx context.Context, tasks *errgroup.Group) error {
	if !c.TaintNewNodes || c.Holder.Namespace == "" {
		return nil
	}
	tainter, err := newnodes.New(c.rest, c.Holder.Namespace, c.Log)
	if err != nil {
		return err
	}
	tasks.Go(func() error { tainter.Run(ctx); return nil })
	return nil
}
