package peering

import (
	"context"
	"errors"
	"slices"

	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/nodepoll"
	"causeway/clustermesh/peering/peerstore"
)

// A process cannot know whether it has missed a decision. Before it gives a peer
// access in an etcd that has lost its data, it collects the other nodes' intents.
// They are unverified until restoreIntent has checked their seals.

// collectIntents leaves that to an agent, because an empty etcd lists no other nodes.
func (c *agentClient) collectIntents(ctx context.Context) (all []peerstore.StoredIntent, err error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	err = c.call(ctx, rpc.MethodIntents, true, nodepoll.IntentsInto(&all))
	return all, err
}

// missedIntents returns the other nodes' copies that add to this process's.
func (d *Decisions) missedIntents(ctx context.Context) ([]peerstore.StoredIntent, error) {
	all, err := d.collect(ctx)
	seen := map[string]bool{}
	return slices.DeleteFunc(all, func(i peerstore.StoredIntent) bool {
		repeated := seen[i.Key()]
		seen[i.Key()] = true
		return repeated || d.memory.Covers(i)
	}), err
}

// serveIntents implements rpc.MethodIntents.
func (d *Decisions) serveIntents(ctx context.Context, ofAllNodes bool, send func(any)) (err error) {
	if !d.memory.IsLoaded() {
		return errors.New("the agent is starting")
	}
	var missed []peerstore.StoredIntent
	if ofAllNodes {
		missed, err = d.missedIntents(ctx)
	}
	for _, i := range append(missed, d.memory.All()...) {
		send(i)
	}
	return err
}
