package nodecreds

import (
	"context"
	"errors"
	"time"

	"causeway/identity"
	"causeway/kvstore"
	"causeway/kvstore/batch"
	"causeway/lb"
)

// EvictNode deletes a node's entry, all that share its lease, and its slices.
//
// If etcd has lost them, the agents of all clusters still hold copies. They drop those when the
// node's sync marker is deleted, so it writes one to delete.
func EvictNode(ctx context.Context, store kvstore.Store, cluster, node string) error {
	entry := identity.NodeKey(cluster, node)
	marker := identity.SyncedKey(cluster, node)
	value := identity.EncodeNodeMarker(identity.NodeMarker{Heartbeat: identity.Heartbeat{At: time.Now(), Node: node}})

	absent := []kvstore.Condition{{Key: entry}}
	err := store.Txn(ctx, absent, []kvstore.Op{{Kind: kvstore.OpPut, Key: marker, Value: value}})
	if err == nil {
		err = store.Txn(ctx, absent, []kvstore.Op{{Kind: kvstore.OpDelete, Key: marker}})
	}
	if errors.Is(err, kvstore.ErrConflict) {
		err = store.Evict(ctx, entry)
	}
	if err != nil {
		return err
	}
	return evictSlices(ctx, store, cluster, node)
}

// evictSlices deletes the slices that a node has spread over further leases.
func evictSlices(ctx context.Context, store kvstore.Store, cluster, node string) error {
	entries, err := store.List(ctx, lb.SlicesPrefix(cluster))
	if err != nil {
		return err
	}

	var deletes []kvstore.Op
	for _, e := range entries {
		if ownerByKey(cluster, e.Key) == node {
			deletes = append(deletes, kvstore.Op{Kind: kvstore.OpDelete, Key: e.Key})
		}
	}
	return batch.Commit(ctx, store, deletes)
}
