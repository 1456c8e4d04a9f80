package identity

import (
	"context"
	"slices"
	"testing"

	"causeway/kvstore"
)

type countedReads struct {
	kvstore.Store
	reads int
}

func (c *countedReads) Get(ctx context.Context, key string) (kvstore.Entry, error) {
	c.reads++
	return c.Store.Get(ctx, key)
}

func TestReconcileReadsOnlyWhatTheWatchSawChange(t *testing.T) {
	server, open := memory(t)
	ctx := t.Context()
	store := &countedReads{Store: open()}
	a := allocator(store, "node1")
	watch := open().Watch(ctx, kvstore.Prefix)
	n := must[Number](t)(a.Allocate(ctx, app("shop")))
	must[Number](t)(a.Allocate(ctx, app("cart")))
	want := keys(t, server)
	observe := func() {
		if err := server.Put(ctx, HeartbeatKey, nil); err != nil {
			t.Fatal(err)
		}
		revision := must[kvstore.Entry](t)(server.Get(ctx, HeartbeatKey)).Revision
		for batch := range watch {
			a.Observe(batch)
			if batch.Revision >= revision {
				return
			}
		}
	}
	reconcile := func() (reads int) {
		observe()
		store.reads = 0
		must[[]Renumbered](t)(a.Reconcile(ctx))
		return store.reads
	}
	reconcile()
	if reads := reconcile(); reads != 0 {
		t.Errorf("%d reads although nothing has changed", reads)
	}
	for _, lost := range [][]string{
		{RefKey("east", n, "node1")}, {LabelsKey("east", app("shop")), IdentityKey("east", n)},
	} {
		for _, key := range lost {
			if err := server.Delete(ctx, key); err != nil {
				t.Fatal(err)
			}
		}
		reconcile()
		if got := keys(t, server); !slices.Equal(got, want) {
			t.Errorf("after the loss of %s, etcd has %q, want %q", lost, got, want)
		}
		reconcile()
	}
}
