package peering

import (
	"context"
	"errors"
	"fmt"

	"causeway/kvstore"
)

// recordStore reads and writes the peer records in the local etcd, and the etcd
// users that they name.
type recordStore struct {
	*Config
	keys keySource
}

// storedPeer is a record with its revision, for compare-and-swap.
type storedPeer struct {
	Peer
	revision int64
}

// get reads a peer's record. found is false if there is none.
func (r *recordStore) get(ctx context.Context, cluster string) (p storedPeer, found bool, err error) {
	entry, err := r.Store.Get(ctx, PeerKey(cluster))
	if errors.Is(err, kvstore.ErrNotFound) {
		return p, false, nil
	}
	if err != nil {
		return p, false, fmt.Errorf("read the record of peer %s: %w", cluster, err)
	}
	p.revision = entry.Revision
	p.Peer, err = DecodePeer(entry.Key, entry.Value)
	return p, err == nil, err
}

// swap writes a record if it has not changed since it was read.
func (r *recordStore) swap(ctx context.Context, p storedPeer) error {
	r.keys.seal(&p.Peer)
	if err := r.Store.CompareAndSwap(ctx, PeerKey(p.Name()), p.revision, EncodePeer(p.Peer)); err != nil {
		return fmt.Errorf("write the record of peer %s: %w", p.Name(), err)
	}
	return nil
}

// update changes the record of a connection, and retries if another write comes
// in between. It does nothing if the connection has ended.
func (r *recordStore) update(ctx context.Context, of Peer, change func(*Peer)) error {
	for {
		p, found, err := r.get(ctx, of.Name())
		if err != nil || !found || p.Connection() != of.Connection() {
			return err
		}
		change(&p.Peer)
		if err := r.swap(ctx, p); !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
}

// list returns the readable records of the peers that have not left.
func (r *recordStore) list(ctx context.Context) (peers []Peer, err error) {
	entries, err := r.Store.List(ctx, PeersPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the peers: %w", err)
	}
	for _, e := range entries {
		if p, err := DecodePeer(e.Key, e.Value); err == nil && p.State != Left {
			peers = append(peers, p)
		}
	}
	return peers, nil
}

// delete deletes a peer's record if it still belongs to the same
// connection.
func (r *recordStore) delete(ctx context.Context, of Peer) error {
	p, found, err := r.get(ctx, of.Name())
	if err != nil || !found || p.Connection() != of.Connection() {
		return err
	}
	key := PeerKey(of.Name())
	err = r.Store.Txn(ctx, []kvstore.Condition{{Key: key, Revision: p.revision}}, []kvstore.Op{
		{Kind: kvstore.OpDelete, Key: key}, {Kind: kvstore.OpDelete, Key: newStoreKey},
	})
	if errors.Is(err, kvstore.ErrConflict) { // concurrent renewal
		return r.delete(ctx, of)
	}
	return err
}

// markConnected marks a record as Connected.
func (r *recordStore) markConnected(ctx context.Context, p storedPeer) error {
	if p.State == Connected {
		return nil
	}
	p.State, p.Since = Connected, r.Now()
	if err := r.swap(ctx, p); err != nil {
		return err
	}
	r.Log.Info("Connected", "cluster", p.Name())
	return nil
}

// markLeft revokes a peer's user and marks its record as Left. The record of a peer
// that never connected is deleted.
func (r *recordStore) markLeft(ctx context.Context, p storedPeer) error {
	// Revoke first, so that a peer marked as Left never has access.
	if err := r.revoke(ctx, p.User); err != nil {
		return err
	}
	r.Log.Info("a peer disconnected", "cluster", p.Name())
	if p.State == Joining {
		key := PeerKey(p.Name())
		return r.Store.Txn(ctx, []kvstore.Condition{{Key: key, Revision: p.revision}}, []kvstore.Op{
			{Kind: kvstore.OpDelete, Key: key}, {Kind: kvstore.OpDelete, Key: newStoreKey},
		})
	}
	p.State, p.Since, p.Transit, p.Change = Left, r.Now(), nil, nil
	return r.swap(ctx, p)
}

// administer calls do with root access to the local etcd.
func (r *recordStore) administer(ctx context.Context, do func(Administrator) error) error {
	authority, err := r.keys.authority(ctx)
	if err != nil {
		return err
	}
	access, err := r.Administer(ctx, authority)
	if err != nil {
		return fmt.Errorf("administer the local etcd: %w", err)
	}
	defer access.Close()
	return do(access)
}

func (r *recordStore) revoke(ctx context.Context, user string) error {
	return r.administer(ctx, func(a Administrator) error {
		if err := a.Revoke(ctx, user); err != nil {
			return fmt.Errorf("revoke user %s in the local etcd: %w", user, err)
		}
		return nil
	})
}
