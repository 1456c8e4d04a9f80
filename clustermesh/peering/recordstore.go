package peering

import (
	"context"
	"errors"
	"fmt"

	"causeway/identity/pki"
	"causeway/internal/intent"
	"causeway/kvstore"
)

// recordStore reads and writes the peer records in the local etcd, and the etcd
// users that they name.
type recordStore struct {
	*Env
	// authority returns the cluster's CA with its key.
	authority func(context.Context) (*pki.Authority, error)
	// seal sets a record's Seal, if agents' copies of it must be verifiable.
	seal func(*Peer)
	// openAdmin connects to the local etcd as root.
	openAdmin func(context.Context, *pki.Authority) (Administrator, error)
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
	from, err := r.read(ctx, p.Name())
	if err != nil {
		return err
	}
	if from.recordRevision != p.revision {
		return fmt.Errorf("write the record of peer %s: %w", p.Name(), kvstore.ErrConflict)
	}

	to := from.peerState
	if to.record != nil && !to.Lost { // A lost one is a copy that decide has yet to check.
		to.upgrade(r.Now())
	}
	r.seal(&p.Peer)
	to.replace(p.Peer)
	if to.Scope() != p.Scope || relayText(to.Relay.Value) != relayText(p.Relay) {
		to.storedIntent = from.storedIntent // or the difference would look like a decision
	}
	return r.commit(ctx, from, to)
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

// delete rolls back a connect, unless the record belongs to another connection.
func (r *recordStore) delete(ctx context.Context, of Peer) error {
	return r.decide(ctx, of.Name(), func(s *peerState) error {
		if s.record == nil || s.record.Connection() != of.Connection() {
			return nil
		}
		// This connect has replaced any earlier record.
		s.record = nil
		if s.Link.Value.State == intent.Active && !s.Lost {
			s.Link.Amend(s.Link.Value.In(intent.Ended))
		}
		return nil
	}, endOfNewStore...)
}

// markConnected marks a record as Connected, and makes its limits the peer's intent.
func (r *recordStore) markConnected(ctx context.Context, of storedPeer) error {
	if of.State == Connected {
		return nil
	}
	err := r.decide(ctx, of.Name(), func(s *peerState) error {
		if s.record == nil || s.record.Connection() != of.Connection() || s.record.State == Left {
			return fmt.Errorf("peer %s was disconnected by another command", of.Name())
		}
		p := *s.record
		p.State, p.Since, s.record = Connected, r.Now(), &p
		s.connect(p)
		return nil
	})
	if err == nil {
		r.Log.Info("Connected", "cluster", of.Name(), "scope", of.Scope)
	}
	return err
}

// markLeft revokes a peer's user and marks its record as Left. The record of a peer
// that never connected is deleted.
func (r *recordStore) markLeft(ctx context.Context, p storedPeer) error {
	r.Log.Info("a peer disconnected", "cluster", p.Name())
	if p.State == Joining {
		return r.delete(ctx, p.Peer)
	}
	// Revoke first, so that a peer marked as Left never has access.
	if err := r.revoke(ctx, p.User); err != nil {
		return err
	}
	p.Peer = p.left(r.Now())
	return r.swap(ctx, p)
}

// administer calls do with root access to the local etcd.
func (r *recordStore) administer(ctx context.Context, do func(Administrator) error) error {
	authority, err := r.authority(ctx)
	if err != nil {
		return err
	}
	access, err := r.openAdmin(ctx, authority)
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
