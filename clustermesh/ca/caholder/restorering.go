package caholder

import (
	"context"
	"encoding/json"
	"fmt"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/records"
	"causeway/internal/codec"
	"causeway/kvstore"
	"causeway/observe/api"
)

// restoreRing replaces the gossip key that a rebuilt cluster has generated. Newer keys
// stay, and so do those of a cluster that has peers already, which may be using them.
func (b Backups) restoreRing(ctx context.Context, existing kvstore.Entry, backup []byte, done *api.Restored) error {
	var now, saved gossipkeys.StoredRing
	_ = codec.Unmarshal(existing.Value, &now) // damaged keys count as the oldest
	if err := codec.Unmarshal(backup, &saved); err != nil {
		return fmt.Errorf("the backup's gossip keys are damaged: %w", err)
	}
	peers, err := b.Store.List(ctx, records.PeersPrefix)
	if err != nil {
		return err
	}
	saved.At = max(saved.At, gossip.GeneratedAt+1)
	if saved.At <= now.At || len(peers) > 0 {
		done.Same++
		return nil
	}
	value, err := json.Marshal(saved)
	if err == nil {
		err = b.Store.CompareAndSwap(ctx, gossipkeys.RingKey, existing.Revision, value)
	}
	if err == nil {
		done.Written++
	}
	return err
}
