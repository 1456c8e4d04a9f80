// Package peerstore writes a cluster's peer records, together with the decisions that
// outlive them and the etcd users that they name.
//
// [Store.Decide] changes all three for one peer. A [Memory] is a process's own copy,
// from which it restores what etcd has lost. See docs/develop/peering.md#decisions-about-peers.
package peerstore

import (
	"context"
	"errors"
	"fmt"

	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/intent"
	"causeway/kvstore"
)

// Administrator creates and removes users in the local etcd. It is implemented
// by etcd.Access.
type Administrator interface {
	GrantRead(ctx context.Context, user, prefix string) error
	Revoke(ctx context.Context, user string) error
	Close() error
}

// Store reads and writes the peer records in the local etcd, and the etcd
// users that they name.
type Store struct {
	*process.Env
	// Authority returns the cluster's CA with its key.
	Authority func(context.Context) (*pki.Authority, error)
	// Seal sets a record's Seal, if agents' copies of it must be verifiable.
	Seal func(*records.Peer)
	// OpenAdmin connects to the local etcd as root.
	OpenAdmin func(context.Context, *pki.Authority) (Administrator, error)
}

// StoredPeer is a record with its revision, for compare-and-swap.
type StoredPeer struct {
	records.Peer
	Revision int64
}

// Get reads a peer's record. found is false if there is none.
func (r *Store) Get(ctx context.Context, cluster string) (p StoredPeer, found bool, err error) {
	entry, err := r.Store.Get(ctx, records.PeerKey(cluster))
	if errors.Is(err, kvstore.ErrNotFound) {
		return p, false, nil
	}
	if err != nil {
		return p, false, fmt.Errorf("read the record of peer %s: %w", cluster, err)
	}
	p.Revision = entry.Revision
	p.Peer, err = records.DecodePeer(entry.Key, entry.Value)
	return p, err == nil, err
}

// Swap writes a record if it has not changed since it was read.
func (r *Store) Swap(ctx context.Context, p StoredPeer) error {
	from, err := r.Read(ctx, p.Name())
	if err != nil {
		return err
	}
	if from.recordRevision != p.Revision {
		return fmt.Errorf("write the record of peer %s: %w", p.Name(), kvstore.ErrConflict)
	}

	to := from.State
	if to.Record != nil && !to.Lost { // A lost one is a copy that decide has yet to check.
		to.upgrade(r.Now())
	}
	r.Seal(&p.Peer)
	to.replace(p.Peer)
	if to.Scope() != p.Scope || records.RelayText(to.Relay.Value) != records.RelayText(p.Relay) {
		to.StoredIntent = from.StoredIntent // or the difference would look like a decision
	}
	return r.Commit(ctx, from, to)
}

// Update changes the record of a connection, and retries if another write comes
// in between. It does nothing if the connection has ended.
func (r *Store) Update(ctx context.Context, of records.Peer, change func(*records.Peer)) error {
	for {
		p, found, err := r.Get(ctx, of.Name())
		if err != nil || !found || p.Connection() != of.Connection() {
			return err
		}
		change(&p.Peer)
		if err := r.Swap(ctx, p); !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
}

// List returns the readable records of the peers that have not left.
func (r *Store) List(ctx context.Context) (peers []records.Peer, err error) {
	entries, err := r.Store.List(ctx, records.PeersPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the peers: %w", err)
	}
	for _, e := range entries {
		if p, err := records.DecodePeer(e.Key, e.Value); err == nil && p.State != records.Left {
			peers = append(peers, p)
		}
	}
	return peers, nil
}

// Delete rolls back a connect, unless the record belongs to another connection.
func (r *Store) Delete(ctx context.Context, of records.Peer) error {
	return r.Decide(ctx, of.Name(), func(s *State) error {
		if s.Record == nil || s.Record.Connection() != of.Connection() {
			return nil
		}
		// This connect has replaced any earlier record.
		s.Record = nil
		if s.Link.Value.State == intent.Active && !s.Lost {
			s.Link.Amend(s.Link.Value.In(intent.Ended))
		}
		return nil
	}, EndOfNewStore...)
}

// MarkConnected marks a record as Connected, and makes its limits the peer's intent.
func (r *Store) MarkConnected(ctx context.Context, of StoredPeer) error {
	if of.State == records.Connected {
		return nil
	}
	err := r.Decide(ctx, of.Name(), func(s *State) error {
		if s.Record == nil || s.Record.Connection() != of.Connection() || s.Record.State == records.Left {
			return fmt.Errorf("peer %s was disconnected by another command", of.Name())
		}
		p := *s.Record
		p.State, p.Since, s.Record = records.Connected, r.Now(), &p
		s.connect(p)
		return nil
	})
	if err == nil {
		r.Log.Info("Connected", "cluster", of.Name(), "scope", of.Scope)
	}
	return err
}

// MarkLeft revokes a peer's user and marks its record as Left. The record of a peer
// that never connected is deleted.
func (r *Store) MarkLeft(ctx context.Context, p StoredPeer) error {
	r.Log.Info("a peer disconnected", "cluster", p.Name())
	if p.State == records.Joining {
		return r.Delete(ctx, p.Peer)
	}
	// Revoke first, so that a peer marked as Left never has access.
	if err := r.Revoke(ctx, p.User); err != nil {
		return err
	}
	p.Peer = p.AfterLeave(r.Now())
	return r.Swap(ctx, p)
}

// AsRoot calls do with root access to the local etcd.
func (r *Store) AsRoot(ctx context.Context, do func(Administrator) error) error {
	authority, err := r.Authority(ctx)
	if err != nil {
		return err
	}
	access, err := r.OpenAdmin(ctx, authority)
	if err != nil {
		return fmt.Errorf("administer the local etcd: %w", err)
	}
	defer access.Close()
	return do(access)
}

func (r *Store) Revoke(ctx context.Context, user string) error {
	return r.AsRoot(ctx, func(a Administrator) error {
		if err := a.Revoke(ctx, user); err != nil {
			return fmt.Errorf("revoke user %s in the local etcd: %w", user, err)
		}
		return nil
	})
}

// Modify writes change's version of a connection's record, and retries if another
// write comes in between.
func (r *Store) Modify(
	ctx context.Context, of records.Peer, change func(records.Peer) (records.Peer, error),
) (records.Peer, error) {
	for {
		p, found, err := r.Get(ctx, of.Name())
		if err == nil && (!found || p.Connection() != of.Connection()) {
			err = ErrChangeEnded
		}
		if err == nil {
			p.Peer, err = change(p.Peer)
		}
		if err == nil {
			err = records.CheckPeer(p.Peer)
		}
		if err != nil {
			return records.Peer{}, err
		}
		if err := r.Swap(ctx, p); !errors.Is(err, kvstore.ErrConflict) {
			return p.Peer, err
		}
	}
}

var ErrChangeEnded = errors.New("the change has expired, or the clusters were disconnected")
