package agent

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/agent/api"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb"
)

// ringInterval is the time between attempts to store a keyring that etcd lacks.
const ringInterval = 30 * time.Second

// keyringPart keeps this node's gossip keyring in sync with the one in etcd. The
// newer one wins.
type keyringPart struct {
	noClose
	log    *slog.Logger
	store  *storePart
	gossip *gossipPart
}

func (p *keyringPart) Start(_ context.Context, r *runner) error {
	r.Report(api.ProblemGossip, p.problems)
	r.Go(p.run)
	return nil
}

func (p *keyringPart) run(ctx context.Context) error {
	store := p.store.etcd
	watch := store.Watch(ctx, peering.RingKey)
	tick := time.NewTicker(ringInterval)
	defer tick.Stop()
	var stored peering.StoredRing
	for {
		select {
		case <-tick.C:
		case <-p.gossip.ringChanged:
		case batch, ok := <-watch:
			if !ok {
				return nil
			}
			if !batch.Listed && len(batch.Events) == 0 {
				continue
			}
			for _, ev := range batch.Events {
				if ev.Key == peering.RingKey {
					stored = p.learn(ev)
				}
			}
		}
		if _, due := ringToStore(p.gossip.member.Ring(), stored); due {
			p.write(ctx)
		}
	}
}

// ringToStore returns a node's keyring, and whether it should replace the stored one.
func ringToStore(own gossip.Ring, stored peering.StoredRing) (ring peering.StoredRing, due bool) {
	ring = peering.StoredRing(own)
	// Either etcd has no keys, or it lost this cluster's first key and a new node has
	// stored another.
	if own.At == stored.At && !slices.EqualFunc(own.Keys, stored.Keys, bytes.Equal) {
		ring.At = max(own.At+1, gossip.GeneratedAt)
	}
	return ring, ring.At > stored.At
}

// problems reports that the node does not have its cluster's keyring yet.
func (p *keyringPart) problems() []string {
	if p.gossip.member.Ring().At > 0 {
		return nil
	}
	return []string{"gossip: this node has not read the mesh's keys from etcd yet"}
}

// learn installs the keyring in etcd if it is newer, and returns it.
func (p *keyringPart) learn(ev kvstore.Event) (stored peering.StoredRing) {
	if ev.Kind == kvstore.EventDelete {
		return stored
	}
	err := lb.Unmarshal(ev.Value, &stored)
	if err == nil {
		err = p.gossip.member.LearnRing(gossip.Ring(stored))
	}
	if err != nil {
		p.log.Error("failed to sync the mesh's gossip keys from etcd", "error", err)
	}
	return stored
}

// ringAttempts limits the attempts to store a keyring during concurrent
// changes.
const ringAttempts = 5

// write writes this node's keyring to etcd, unless etcd has a newer one.
func (p *keyringPart) write(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var err error
	for range ringAttempts {
		if err = p.tryWrite(ctx); !errors.Is(err, kvstore.ErrConflict) {
			break
		}
	}
	if err != nil && ctx.Err() == nil {
		p.log.Warn("failed to write the gossip keys to etcd; will retry", "error", err)
	}
}

func (p *keyringPart) tryWrite(ctx context.Context) error {
	store := p.store.etcd
	entry, err := store.Get(ctx, peering.RingKey)
	missing := errors.Is(err, kvstore.ErrNotFound)
	if err != nil && !missing {
		return err
	}
	var stored peering.StoredRing
	_ = lb.Unmarshal(entry.Value, &stored) // damaged keys count as the oldest
	ring, due := ringToStore(p.gossip.member.Ring(), stored)
	value, err := json.Marshal(ring)
	switch {
	case err != nil || !due:
		return err
	case missing:
		return store.Create(ctx, peering.RingKey, value)
	}
	return store.CompareAndSwap(ctx, peering.RingKey, entry.Revision, value)
}

// ringTimeout is shorter than a step of a rotation, so that the error reaches the
// cluster that began it.
const ringTimeout = 10 * time.Second

// awaitApplied waits until all live nodes of the cluster have the keys.
func (p *keyringPart) awaitApplied(ctx context.Context, keys [][]byte) error {
	ctx, cancel := context.WithTimeout(ctx, ringTimeout)
	defer cancel()
	return p.gossip.member.AwaitRing(ctx, keys)
}

const (
	// repairInterval is how long a peer is silent before the keys are compared, and
	// the pause between comparisons.
	repairInterval = 3 * time.Second
	// maxRepairs limits the concurrent comparisons.
	maxRepairs = 16
)

// repairPeers has the keys compared with those of silent peers, until ctx is done.
func (p *keyringPart) repairPeers(ctx context.Context, repair func(context.Context, string) error) error {
	var before []string
	for wait.Sleep(ctx, repairInterval) {
		var calls errgroup.Group
		calls.SetLimit(maxRepairs)
		silent := p.gossip.member.SilentPeers()
		for _, peer := range silent {
			if slices.Contains(before, peer) {
				calls.Go(func() error { return repair(ctx, peer) })
			}
		}
		if err := calls.Wait(); err != nil { // status reports the peer
			p.log.Debug("failed to compare the gossip keys with a silent peer's", "error", err)
		}
		before = silent
	}
	return nil
}
