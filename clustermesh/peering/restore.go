package peering

import (
	"context"
	"errors"
	"fmt"

	"causeway/kvstore"
)

// Restore recreates peer records and users from an agent's copy after etcd has
// lost them. Existing records are not modified. Any agent may call it.
func (s *Service) Restore(ctx context.Context, peers []Peer) error {
	if s.delegates() {
		for _, p := range peers {
			if err := s.askHolder(ctx, methodRestore, p, nil); err != nil {
				return err
			}
		}
		return nil
	}
	return s.administer(ctx, func(access Administrator) error {
		for _, p := range peers {
			if p.State != Left {
				if err := access.GrantRead(ctx, p.User, kvstore.Prefix); err != nil {
					return fmt.Errorf("recreate user %s in the local etcd: %w", p.User, err)
				}
			}
			if err := s.Store.Create(ctx, PeerKey(p.Name()), EncodePeer(p)); err != nil &&
				!errors.Is(err, kvstore.ErrConflict) {
				return fmt.Errorf("restore the record of peer %s: %w", p.Name(), err)
			}
		}
		return nil
	})
}

// newStoreKey exists from the creation of a store until a peer record is
// deleted or a backup is restored. Meanwhile a peer with a valid certificate
// and no record may have been lost with the previous store. It must not be told
// that it was disconnected, because it would drop its side of the connection.
const newStoreKey = kvstore.PrivatePrefix + "new-store"

// RestorePeer calls write, which restores p's record from a backup, and makes
// the etcd users match the resulting record, because etcd stores users apart
// from keys. overwrite is true if write replaces an existing record. It is
// idempotent.
func (s *Service) RestorePeer(ctx context.Context, p Peer, overwrite bool, write func() error) error {
	return s.administer(ctx, func(access Administrator) error {
		old, found, err := s.record(ctx, p.Name())
		if err != nil && old.revision == 0 { // a damaged record can be overwritten
			return err
		}
		// Revoke first: after the write, nothing names the old user.
		if found && overwrite && (old.User != p.User || p.State == Left) {
			if err := access.Revoke(ctx, old.User); err != nil {
				return err
			}
		}
		if err := write(); err != nil {
			return err
		}
		now, found, err := s.record(ctx, p.Name())
		if err != nil && now.revision == 0 {
			return err
		}
		if !found || now.State == Left {
			return nil
		}
		return access.GrantRead(ctx, now.User, kvstore.Prefix)
	})
}

// FinishRestore records that a backup has been restored. Peers that still have
// no record are then told that they are disconnected.
func (s *Service) FinishRestore(ctx context.Context) error {
	return s.Store.Txn(ctx, nil, []kvstore.Op{{Kind: kvstore.OpDelete, Key: newStoreKey}})
}
