package caholder

import (
	"context"

	"causeway/kvstore"
	"causeway/kvstore/batch"
	"causeway/observe/api"
)

// restoreBatch creates many keys in one transaction, because etcd waits for its disk at each.
// It expects an etcd that lacks them all, and otherwise restores them one by one.
type restoreBatch struct {
	store kvstore.Store
	done  *api.Restored

	ops   []kvstore.Op
	bytes int
	alone []func() error
}

// create queues some keys. If one of the batch exists, alone restores them instead.
func (b *restoreBatch) create(ctx context.Context, alone func() error, entries ...api.BackupEntry) error {
	for _, e := range entries {
		b.ops = append(b.ops, kvstore.Op{Kind: kvstore.OpPut, Key: e.Key, Value: e.Value})
		b.bytes += len(e.Value)
	}
	b.alone = append(b.alone, alone)

	// Half of the limits leaves room for the next keys.
	if len(b.ops) < batch.MaxOps/2 && b.bytes < batch.MaxBytes/2 {
		return nil
	}
	return b.flush(ctx)
}

func (b *restoreBatch) flush(ctx context.Context) error {
	ops := b.ops
	alone := b.alone
	*b = restoreBatch{store: b.store, done: b.done}
	if len(ops) == 0 {
		return nil
	}

	var absent []kvstore.Condition
	for _, op := range ops {
		absent = append(absent, kvstore.Condition{Key: op.Key})
	}
	if b.store.Txn(ctx, absent, ops) == nil {
		b.done.Written += len(ops)
		return nil
	}

	// An error other than a conflict recurs here, with the key that it concerns.
	for _, restore := range alone {
		if err := restore(); err != nil {
			return err
		}
	}
	return nil
}
