package peering

import (
	"context"
	"errors"
	"fmt"

	"causeway/kvstore"
)

// restore implements [Service.Restore].
func (r *recordStore) restore(ctx context.Context, peers []Peer) error {
	return r.administer(ctx, func(access Administrator) error {
		for _, p := range peers {
			if p.State != Left {
				if err := access.GrantRead(ctx, p.User, readPrefix(p.Scope)); err != nil {
					return fmt.Errorf("recreate user %s in the local etcd: %w", p.User, err)
				}
			}
			if err := r.Store.Create(ctx, PeerKey(p.Name()), EncodePeer(p)); err != nil &&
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

// restoreFromBackup implements [Service.RestorePeer].
func (r *recordStore) restoreFromBackup(ctx context.Context, p Peer, overwrite bool, write func() error) error {
	return r.administer(ctx, func(access Administrator) error {
		old, found, err := r.get(ctx, p.Name())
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
		now, found, err := r.get(ctx, p.Name())
		if err != nil && now.revision == 0 {
			return err
		}
		if !found || now.State == Left {
			return nil
		}
		return access.GrantRead(ctx, now.User, readPrefix(now.Scope))
	})
}
