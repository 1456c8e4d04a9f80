// Package batch splits writes into transactions that etcd accepts.
package batch

import (
	"context"

	"causeway/kvstore"
)

// Limits of one etcd transaction, with some headroom.
const (
	MaxOps   = 127
	MaxBytes = 1400 << 10
)

// Commit runs ops in order, in as few transactions as etcd accepts.
func Commit(ctx context.Context, store kvstore.Store, ops []kvstore.Op) error {
	for len(ops) > 0 {
		n := 1
		for size := len(ops[0].Value); n < min(len(ops), MaxOps); n++ {
			size += len(ops[n].Key) + len(ops[n].Value)
			if size > MaxBytes {
				break
			}
		}
		if err := store.Txn(ctx, nil, ops[:n]); err != nil {
			return err
		}
		ops = ops[n:]
	}
	return nil
}
