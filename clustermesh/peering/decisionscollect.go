package peering

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"causeway/clustermesh/peering/peerstore"
	"causeway/identity"
)

// A process cannot know whether it has missed a decision. Before it gives a peer
// access in an etcd that has lost its data, it collects the other nodes' intents.
// They are unverified until restoreIntent has checked their seals.

// Members is what an agent knows of its cluster's other nodes, also without etcd.
type Members struct {
	// Dead has the nodes that gossip reports as dead, and Live the others.
	Live, Dead []identity.Node
	// Unregistered names the nodes that still run although their entries are gone.
	Unregistered []string
}

// collectIntents asks a sample of the other nodes. Unless most live nodes respond,
// counting this one, it returns an error along with what it has got.
func (n *nodePoller) collectIntents(ctx context.Context) (all []peerstore.StoredIntent, err error) {
	m := n.members()
	rand.Shuffle(len(m.Live), func(i, j int) { m.Live[i], m.Live[j] = m.Live[j], m.Live[i] })
	// To a node that gossip has excluded, all others look dead.
	nodes := slices.Concat(m.Live, m.Dead)
	var silent []string
	var mu sync.Mutex
	var calls sync.WaitGroup
	responded := 1
	for i, node := range nodes[:min(len(nodes), maxAgentsTried)] {
		calls.Go(func() {
			var theirs []peerstore.StoredIntent
			err := n.call(ctx, node, methodIntents, false, intentsInto(&theirs))
			mu.Lock()
			defer mu.Unlock()
			all = append(all, theirs...)
			switch {
			case err == nil:
				responded++
			case i < len(m.Live) || !errors.Is(err, errNodeUnreachable):
				silent = append(silent, node.Name)
			}
		})
	}
	calls.Wait()
	if responded <= len(silent) {
		slices.Sort(silent)
		err = fmt.Errorf("the agents on %s may know newer limits, and do not respond", strings.Join(silent, ", "))
	}
	return all, err
}

// collectIntents leaves that to an agent, because an empty etcd lists no other nodes.
func (c *agentClient) collectIntents(ctx context.Context) (all []peerstore.StoredIntent, err error) {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	err = c.call(ctx, methodIntents, true, intentsInto(&all))
	return all, err
}

func intentsInto(all *[]peerstore.StoredIntent) func([]byte) error {
	return func(value []byte) error {
		i, err := peerstore.DecodeIntent(value)
		if err == nil {
			*all = append(*all, i)
		}
		return err
	}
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

// serveIntents implements methodIntents.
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
