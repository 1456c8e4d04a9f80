package peerstore

import (
	"context"
	"crypto/hmac"
	"errors"
	"fmt"
	"time"

	"causeway/clustermesh/peering/records"
	"causeway/kvstore"
)

// Restore recreates records and their users from a node's copy. Existing records and
// newer decisions remain.
func (r *Store) Restore(ctx context.Context, peers []records.Peer) error {
	for _, p := range peers {
		err := r.Decide(ctx, p.Name(), func(s *State) error {
			// A connect that never finished must not take the place of a later one.
			if s.Record == nil &&
				(p.State != records.Joining || s.Link.Version == 0 || s.Link.Value.Knows(p.Connection())) {
				s.Record = &p
				// No seal covers these fields, so they must not override a decision.
				undated := p
				undated.Since = time.Time{}
				undated.Asked = nil
				s.adoptCopy(undated)
			}
			return nil
		})
		if err == nil {
			err = r.RepairUser(ctx, p.Name())
		}
		if err != nil {
			return fmt.Errorf("restore peer %s: %w", p.Name(), err)
		}
	}
	return nil
}

// RestoreIntent merges a node's copy into etcd, if this cluster's CA has sealed it.
func (r *Store) RestoreIntent(ctx context.Context, i StoredIntent) (accepted bool, err error) {
	ca, err := r.Authority(ctx)
	if err != nil || !hmac.Equal([]byte(i.Seal), []byte(SealOf(ca, i.Intent))) {
		return false, err
	}
	return true, r.Decide(ctx, i.Peer, func(s *State) error {
		s.Merge(i.Intent)
		return nil
	})
}

const (
	// NewStoreKey exists from the creation of a store until a peer record is deleted.
	// Meanwhile a peer with a valid certificate and no record may have been lost with
	// the previous store. It must not be told that it was disconnected, because it
	// would drop its side of the connection.
	NewStoreKey = kvstore.PrivatePrefix + "new-store"
	// RestoredKey replaces it after a restore, which may lack the newer peers.
	RestoredKey = kvstore.PrivatePrefix + "restored"
)

var EndOfNewStore = []kvstore.Op{{Kind: kvstore.OpDelete, Key: NewStoreKey}, {Kind: kvstore.OpDelete, Key: RestoredKey}}

// FinishRestore records that a backup has been restored.
func (r *Store) FinishRestore(ctx context.Context) error {
	if isNew, err := r.Exists(ctx, NewStoreKey); !isNew {
		return err
	}
	return r.Store.Txn(ctx, nil, []kvstore.Op{
		{Kind: kvstore.OpDelete, Key: NewStoreKey}, {Kind: kvstore.OpPut, Key: RestoredKey, Value: []byte("{}")},
	})
}

func (r *Store) Exists(ctx context.Context, key string) (bool, error) {
	_, err := r.Store.Get(ctx, key)
	if errors.Is(err, kvstore.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}
