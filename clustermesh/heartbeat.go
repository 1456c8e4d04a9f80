package clustermesh

import (
	"context"
	"math/bits"
	"time"

	"causeway/identity"
	"causeway/kvstore"
)

const (
	// heartbeatInterval is the age at which a cluster's heartbeat is renewed. A
	// connected follower that sees none for several intervals knows that its
	// data is stale.
	heartbeatInterval = 5 * time.Second
	heartbeatTick     = heartbeatInterval / 5
)

// Beat renews the local cluster's heartbeat until ctx is done. Every node runs
// it, but writes only if no other node has done so recently. The age function
// returns the age of the latest heartbeat seen, and now returns the current
// time.
func Beat(
	ctx context.Context, store kvstore.Store, node string, now func() time.Time,
	age func() time.Duration,
) error {
	return BeatInTurn(ctx, store, node, now, age, func() int { return 0 })
}

// BeatInTurn is Beat for a node with a [Roster.Rank]. Nodes of a higher rank wait
// longer, so that one writes each heartbeat, and not all whose timers fire before
// they see it. Every write goes to every node of the mesh.
func BeatInTurn(
	ctx context.Context, store kvstore.Store, node string, now func() time.Time, age func() time.Duration, rank func() int,
) error {
	tick := time.NewTicker(heartbeatTick)
	defer tick.Stop()
	// overdue counts the ticks at which etcd was reachable and the heartbeat old.
	for overdue := 0; ; {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
		rank := rank()
		if age() < heartbeatInterval || (rank > 0 && !store.Status().Connected) {
			overdue = 0
			continue
		}
		// Each tick doubles the number of nodes that may write.
		overdue++
		if rank > 0 && overdue <= 1+bits.Len(uint(rank)) {
			continue
		}
		// The store reports failures in its own status. While all writes fail,
		// as when etcd is full, nodes with a higher rank retry less often.
		if store.Put(ctx, identity.HeartbeatKey,
			identity.EncodeHeartbeat(identity.Heartbeat{At: now(), Node: node})) != nil {
			overdue = -min(rank, 300)
		}
	}
}
