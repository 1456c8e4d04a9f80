package reconcile

import (
	"context"
	"iter"
	"slices"

	"causeway/identity"
)

// Chain reconciles several targets with one table. Updates run in order, and
// deletions in reverse order.
type Chain[T any] []Target[T]

func (c Chain[T]) Update(ctx context.Context, object T) error {
	for _, target := range c {
		if err := target.Update(ctx, object); err != nil {
			return err
		}
	}
	return nil
}

func (c Chain[T]) Delete(ctx context.Context, object T) error {
	for _, target := range slices.Backward(c) {
		if err := target.Delete(ctx, object); err != nil {
			return err
		}
	}
	return nil
}

func (c Chain[T]) Prune(
	ctx context.Context, desired iter.Seq[T], synced func(identity.ClusterID) bool,
) error {
	for _, target := range slices.Backward(c) {
		if err := target.Prune(ctx, desired, synced); err != nil {
			return err
		}
	}
	return nil
}
