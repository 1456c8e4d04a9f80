package agent

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"causeway/agent/api"
	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering"
	"causeway/kvstore"
	"causeway/lb"
)

// ringInterval is how often this node checks that etcd has the newest keyring.
const ringInterval = 30 * time.Second

// keyringPart keeps this node's gossip keyring in sync with the one in etcd. The
// newer one wins.
type keyringPart struct {
	noClose
	cfg    *Config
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
	// A change made in another cluster arrives by gossip, so no node has
	// written it to this etcd.
	tick := time.NewTicker(ringInterval)
	defer tick.Stop()
	var stored uint64 // change time of the keyring in etcd
	for {
		select {
		case <-tick.C:
			if ring := p.gossip.member.Ring(); ring.At > stored || stored == 0 {
				p.write(ctx, ring)
			}
		case batch, ok := <-watch:
			if !ok {
				return nil
			}
			for _, ev := range batch.Events {
				var ring peering.StoredRing
				if stored = 0; ev.Key == peering.RingKey && lb.Unmarshal(ev.Value, &ring) == nil {
					stored = ring.At
				}
			}
			p.apply(ctx, batch)
		case <-p.gossip.ringChanged:
			p.write(ctx, p.gossip.member.Ring())
		}
	}
}

func (p *keyringPart) apply(ctx context.Context, batch kvstore.Batch) {
	if batch.Listed && len(batch.Events) == 0 {
		p.offer(ctx) // etcd has none: this may be the cluster's first node
	}
	for _, ev := range batch.Events {
		if ev.Kind == kvstore.EventDelete {
			p.offer(ctx)
			continue
		}
		if err := p.learn(ev.Value); err != nil {
			p.log.Error("failed to sync the mesh's gossip keys from etcd", "error", err)
		}
	}
}

// problems reports that the node does not have its cluster's keyring yet.
func (p *keyringPart) problems() []string {
	if p.gossip.member.Ring().At > 0 {
		return nil
	}
	return []string{"gossip: this node has not read the mesh's keys from etcd yet"}
}

func (p *keyringPart) learn(value []byte) error {
	var stored peering.StoredRing
	if err := lb.Unmarshal(value, &stored); err != nil {
		return fmt.Errorf("%s: %w", peering.RingKey, err)
	}
	return p.gossip.member.LearnRing(gossip.Ring{At: stored.At, Keys: stored.Keys})
}

// offer writes this node's keyring to etcd if there is none.
func (p *keyringPart) offer(ctx context.Context) {
	ring := p.gossip.member.Ring()
	if ring.At == 0 {
		ring.At = uint64(time.Now().UnixMilli())
	}
	value, err := json.Marshal(peering.StoredRing{At: ring.At, Keys: ring.Keys})
	if err == nil {
		err = p.store.etcd.Create(ctx, peering.RingKey, value)
	}
	if err != nil && !errors.Is(err, kvstore.ErrConflict) && ctx.Err() == nil {
		p.log.Warn("failed to write the mesh's gossip keys to etcd", "error", err)
	}
	// The stored keyring arrives through the watch.
}

// ringAttempts limits the attempts to store a keyring during concurrent
// changes.
const ringAttempts = 5

// write writes this node's keyring to etcd, unless etcd has a newer one.
func (p *keyringPart) write(ctx context.Context, ring gossip.Ring) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var err error
	for range ringAttempts {
		if err = p.tryWrite(ctx, ring); !errors.Is(err, kvstore.ErrConflict) {
			break
		}
	}
	if err != nil && ctx.Err() == nil {
		p.log.Warn(
			"failed to write the changed gossip keys to etcd; nodes that are down now will not get them from there",
			"error", err)
	}
}

func (p *keyringPart) tryWrite(ctx context.Context, ring gossip.Ring) error {
	store := p.store.etcd
	value, err := json.Marshal(peering.StoredRing{At: ring.At, Keys: ring.Keys})
	if err != nil {
		return err
	}
	entry, err := store.Get(ctx, peering.RingKey)
	if errors.Is(err, kvstore.ErrNotFound) {
		return store.Create(ctx, peering.RingKey, value)
	}
	if err != nil {
		return err
	}
	var stored peering.StoredRing
	if err := lb.Unmarshal(entry.Value, &stored); err == nil && stored.At >= ring.At {
		return nil
	}
	return store.CompareAndSwap(ctx, peering.RingKey, entry.Revision, value)
}

// awaitApplied waits until all live nodes of the cluster have the keys, and
// encrypt with the first.
func (p *keyringPart) awaitApplied(ctx context.Context, keys [][]byte) error {
	applied := func(v gossip.KeyView, key []byte) bool {
		return v.Fingerprint == gossip.Fingerprint(key) && v.Held == v.Live && (!v.Primary || v.Used == v.Live)
	}
	for !slices.EqualFunc(p.gossip.member.Overview().Keys, keys, applied) {
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return fmt.Errorf(
				"not all nodes of cluster %s have the new gossip keys: see clustermesh keyring list there",
				p.cfg.Cluster.Name)
		}
	}
	return nil
}
