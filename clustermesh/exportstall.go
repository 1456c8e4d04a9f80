package clustermesh

import (
	"context"
	"time"

	"causeway/identity"
	"causeway/kvstore"
)

// stalledAfter is how long changed slices wait for a write before they are gossiped.
// When etcd's leader or members change, a write can be lost and run into its
// timeout. A node drain causes that just as it terminates backends.
const stalledAfter = time.Second

// writeOrGossip writes a batch, and also gossips its slices if that stalls.
func (x *export) writeOrGossip(ctx context.Context, batch *exportBatch) error {
	if !x.marked || batch.full() { // A bulk export is slow anyway, and too large for gossip.
		return x.write(ctx, batch.ops)
	}

	written := make(chan error, 1)
	go func() { written <- x.write(ctx, batch.ops) }()
	select {
	case err := <-written:
		return err
	case <-time.After(stalledAfter):
	}
	for i, it := range batch.items {
		if it.slice == "" {
			continue
		}
		op := batch.ops[i]
		n := News{
			Node: x.Node, Key: op.Key, Withdrawn: op.Kind == kvstore.OpDelete, Value: op.Value,
		}
		n.Version, _ = identity.VersionOf(op.Value)
		if n.Withdrawn {
			x.sequence++
			n.Version = identity.Version{Incarnation: x.term, Sequence: x.sequence}
		}
		x.gossiped[it] = batch.contents[i]
		x.gossip(it, n)
	}
	return <-written
}
