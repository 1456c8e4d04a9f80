// Package keyring keeps a node's gossip keys in sync with those in etcd. It does
// not decide when keys change: package peering rotates them.
package keyring

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"

	"causeway/clustermesh/gossip"
	"causeway/clustermesh/peering/gossipkeys"
	"causeway/internal/codec"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// ringInterval is the time between attempts to store a keyring that etcd lacks.
const ringInterval = 30 * time.Second

// Syncer syncs this node's keyring and the one in etcd. The newer one wins.
type Syncer struct {
	Store  kvstore.Store
	Member *gossip.Gossip
	// Changed is signaled when the keys are changed on this node.
	Changed <-chan struct{}
	Log     *slog.Logger
}

// Run syncs the keyrings until ctx is done.
func (s *Syncer) Run(ctx context.Context) error {
	watch := s.Store.Watch(ctx, gossipkeys.RingKey)
	tick := time.NewTicker(ringInterval)
	defer tick.Stop()
	var stored gossipkeys.StoredRing
	for {
		select {
		case <-tick.C:
		case <-s.Changed:
		case batch, ok := <-watch:
			if !ok {
				return nil
			}
			if !batch.Listed && len(batch.Events) == 0 {
				continue
			}
			for _, ev := range batch.Events {
				if ev.Key == gossipkeys.RingKey {
					stored = s.learn(ev)
				}
			}
		}
		if _, due := ringToStore(s.Member.Ring(), stored); due {
			s.write(ctx)
		}
	}
}

// ringToStore returns a node's keyring, and whether it should replace the stored one.
func ringToStore(own gossip.Ring, stored gossipkeys.StoredRing) (ring gossipkeys.StoredRing, due bool) {
	ring = gossipkeys.StoredRing(own)
	// Either etcd has no keys, or it lost this cluster's first key and a new node has
	// stored another.
	if own.At == stored.At && !slices.EqualFunc(own.Keys, stored.Keys, bytes.Equal) {
		ring.At = max(own.At+1, gossip.GeneratedAt)
	}
	return ring, ring.At > stored.At
}

// Problems reports that the node does not have its cluster's keyring yet.
func (s *Syncer) Problems() problem.List {
	if s.Member.Ring().At > 0 {
		return nil
	}
	return problem.List{problem.New(problem.Gossip,
		"gossip: this node has not read the mesh's keys from etcd yet")}
}

// learn installs the keyring in etcd if it is newer, and returns it.
func (s *Syncer) learn(ev kvstore.Event) (stored gossipkeys.StoredRing) {
	if ev.Kind == kvstore.EventDelete {
		return stored
	}
	err := codec.Unmarshal(ev.Value, &stored)
	if err == nil {
		err = s.Member.LearnRing(gossip.Ring(stored))
	}
	if err != nil {
		s.Log.Error("failed to sync the mesh's gossip keys from etcd", "error", err)
	}
	return stored
}

// ringAttempts limits the attempts to store a keyring during concurrent
// changes.
const ringAttempts = 5

// write writes this node's keyring to etcd, unless etcd has a newer one.
func (s *Syncer) write(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	var err error
	for range ringAttempts {
		err = s.tryWrite(ctx)
		if !errors.Is(err, kvstore.ErrConflict) {
			break
		}
	}
	if err != nil && ctx.Err() == nil {
		s.Log.Warn("failed to write the gossip keys to etcd; will retry", "error", err)
	}
}

func (s *Syncer) tryWrite(ctx context.Context) error {
	entry, err := s.Store.Get(ctx, gossipkeys.RingKey)
	missing := errors.Is(err, kvstore.ErrNotFound)
	if err != nil && !missing {
		return err
	}
	var stored gossipkeys.StoredRing
	_ = codec.Unmarshal(entry.Value, &stored) // damaged keys count as the oldest
	ring, due := ringToStore(s.Member.Ring(), stored)
	value, err := json.Marshal(ring)
	switch {
	case err != nil || !due:
		return err
	case missing:
		return s.Store.Create(ctx, gossipkeys.RingKey, value)
	}
	return s.Store.CompareAndSwap(ctx, gossipkeys.RingKey, entry.Revision, value)
}

// ringTimeout is shorter than a step of a rotation, so that the error reaches the
// cluster that began it.
const ringTimeout = 10 * time.Second

// AwaitApplied waits until all live nodes of the cluster have the keys.
func (s *Syncer) AwaitApplied(ctx context.Context, keys [][]byte) error {
	ctx, cancel := context.WithTimeout(ctx, ringTimeout)
	defer cancel()
	return s.Member.AwaitRing(ctx, keys)
}

const (
	// repairInterval is how long a peer is silent before the keys are compared, and
	// the pause between comparisons.
	repairInterval = 3 * time.Second
	// maxRepairs limits the concurrent comparisons.
	maxRepairs = 16
)

// RepairPeers has the keys compared with those of silent peers, until ctx is done.
func (s *Syncer) RepairPeers(ctx context.Context, repair func(context.Context, string) error) error {
	var before []string
	for wait.Sleep(ctx, repairInterval) {
		var calls errgroup.Group
		calls.SetLimit(maxRepairs)
		silent := s.Member.SilentPeers()
		for _, peer := range silent {
			if slices.Contains(before, peer) {
				calls.Go(func() error { return repair(ctx, peer) })
			}
		}
		if err := calls.Wait(); err != nil { // status reports the peer
			s.Log.Debug("failed to compare the gossip keys with a silent peer's", "error", err)
		}
		before = silent
	}
	return nil
}
