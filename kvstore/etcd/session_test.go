package etcd

import (
	"fmt"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/kvstore/batch"
)

// With all keys on one lease, etcd's permission checks would take quadratic time.
func TestSpreadKeysShareNoLargeLeaseAndReturn(t *testing.T) {
	h := etcdHarness(t)
	store := h.open(t)
	ctx := t.Context()
	must(t, store.Put(ctx, "node", []byte("v"), kvstore.Leased))

	const keys = 5 * spreadAbove
	var ops []kvstore.Op
	for i := range keys {
		key := fmt.Sprintf("slices/%d", i)
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: key, Value: []byte("v"), Leased: true, Spread: true})
	}
	must(t, batch.Commit(ctx, store, ops))
	must(t, store.Delete(ctx, "slices/100"))

	complete := func() bool {
		resp, err := store.(*etcd).client.Get(ctx, "", clientv3.WithPrefix())
		if err != nil || len(resp.Kvs) != keys {
			return false
		}

		perLease := map[int64]int{}
		for _, pair := range resp.Kvs {
			perLease[pair.Lease]++
			if pair.Lease == 0 || perLease[pair.Lease] > spreadAbove+batch.MaxOps {
				t.Fatalf("%s is one of %d keys on lease %x", pair.Key, perLease[pair.Lease], pair.Lease)
			}
		}
		return true
	}
	testenv.Eventually(t, "all keys are written", complete)

	h.expire(t, func(kvstore.Store) {})
	testenv.Eventually(t, "all keys return, without the deleted one", complete)
}
