package nodecreds

import (
	"context"
	"errors"
	"time"

	"causeway/identity"
	"causeway/kvstore"
)

// EvictNode deletes a node's entry, and all that share its lease.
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
		return store.Evict(ctx, entry)
	}
	return err
}
