package nodepoll

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"

	"causeway/clustermesh/peering/internal/rpc"
	"causeway/clustermesh/peering/peerstore"
	"causeway/identity"
)

// sampleSize is the most nodes that are asked for their intents.
const sampleSize = 16

// Members is what an agent knows of its cluster's other nodes, also without etcd.
type Members struct {
	// Dead has the nodes that gossip reports as dead, and Live the others.
	Live, Dead []identity.Node
	// Unregistered names the nodes that still run although their entries are gone.
	Unregistered []string
}

// CollectIntents asks a sample of the other nodes. Unless most live nodes respond,
// counting this one, it returns an error along with what it has got.
func (p *Poller) CollectIntents(ctx context.Context) (all []peerstore.StoredIntent, err error) {
	m := p.Members()
	rand.Shuffle(len(m.Live), func(i, j int) { m.Live[i], m.Live[j] = m.Live[j], m.Live[i] })
	// To a node that gossip has excluded, all others look dead.
	nodes := slices.Concat(m.Live, m.Dead)
	var silent []string
	var mu sync.Mutex
	var calls sync.WaitGroup
	responded := 1
	for i, node := range nodes[:min(len(nodes), sampleSize)] {
		calls.Go(func() {
			var theirs []peerstore.StoredIntent
			err := p.call(ctx, node, rpc.MethodIntents, false, IntentsInto(&theirs))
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

// IntentsInto returns a receiver for [rpc.MethodIntents] that appends to all.
func IntentsInto(all *[]peerstore.StoredIntent) func([]byte) error {
	return func(value []byte) error {
		i, err := peerstore.DecodeIntent(value)
		if err == nil {
			*all = append(*all, i)
		}
		return err
	}
}
