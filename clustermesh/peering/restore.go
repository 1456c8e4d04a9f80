package peering

import (
	"context"
	"crypto/hmac"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc/codes"

	"causeway/internal/intent"
	"causeway/kvstore"
)

// restore recreates records and their users from a node's copy. Existing records and
// newer decisions remain.
func (r *recordStore) restore(ctx context.Context, peers []Peer) error {
	for _, p := range peers {
		err := r.decide(ctx, p.Name(), func(s *peerState) error {
			// A connect that never finished must not take the place of a later one.
			if s.record == nil && (p.State != Joining || s.Link.Version == 0 || s.Link.Value.Knows(p.Connection())) {
				s.record = &p
				// No seal covers these fields, so they must not override a decision.
				undated := p
				undated.Since = time.Time{}
				undated.Asked = nil
				s.adoptCopy(undated)
			}
			return nil
		})
		if err == nil {
			err = r.repairUser(ctx, p.Name())
		}
		if err != nil {
			return fmt.Errorf("restore peer %s: %w", p.Name(), err)
		}
	}
	return nil
}

// restoreIntent merges a node's copy into etcd, if this cluster's CA has sealed it.
func (r *recordStore) restoreIntent(ctx context.Context, i storedIntent) (accepted bool, err error) {
	ca, err := r.authority(ctx)
	if err != nil || !hmac.Equal([]byte(i.Seal), []byte(intentSeal(ca, i.Intent))) {
		return false, err
	}
	return true, r.decide(ctx, i.Peer, func(s *peerState) error {
		s.merge(i.Intent)
		return nil
	})
}

const (
	// newStoreKey exists from the creation of a store until a peer record is deleted.
	// Meanwhile a peer with a valid certificate and no record may have been lost with
	// the previous store. It must not be told that it was disconnected, because it
	// would drop its side of the connection.
	newStoreKey = kvstore.PrivatePrefix + "new-store"
	// restoredKey replaces it after a restore, which may lack the newer peers.
	restoredKey = kvstore.PrivatePrefix + "restored"
)

var endOfNewStore = []kvstore.Op{{Kind: kvstore.OpDelete, Key: newStoreKey}, {Kind: kvstore.OpDelete, Key: restoredKey}}

// finishRestore records that a backup has been restored.
func (r *recordStore) finishRestore(ctx context.Context) error {
	if isNew, err := r.exists(ctx, newStoreKey); !isNew {
		return err
	}
	return r.Store.Txn(ctx, nil, []kvstore.Op{
		{Kind: kvstore.OpDelete, Key: newStoreKey}, {Kind: kvstore.OpPut, Key: restoredKey, Value: []byte("{}")},
	})
}

func (r *recordStore) exists(ctx context.Context, key string) (bool, error) {
	_, err := r.Store.Get(ctx, key)
	if errors.Is(err, kvstore.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// checkLost handles a caller with a valid certificate that no record has. It returns
// the response if the record may have been lost, and nil if the connection has ended.
func (v *server) checkLost(ctx context.Context, peer, user string) error {
	isNew, err1 := v.records.exists(ctx, newStoreKey)
	restored, err2 := v.records.exists(ctx, restoredKey)
	connecting, err3 := v.records.exists(ctx, connectingKey)
	s, err4 := v.records.current(ctx, peer)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return v.localFailure(err)
	}
	link := s.Link.Value
	switch {
	case link.Rejects(user), link.State == intent.Disconnected && link.Connection == "" && !connecting:
		return nil
	case isNew || restored || s.Lost:
	case s.record != nil && s.record.User == user, s.record == nil && v.Follows != nil && v.Follows(peer, user):
		return reject(codes.Unavailable, Refusal_UNKNOWN, "its etcd currently has no record of this cluster; try again")
	default:
		return nil
	}
	// A joiner issues the certificate just before it writes the record.
	if s.record == nil && !s.Lost && !connecting {
		lost := s.peerState
		lost.Lost = true
		_ = v.records.commit(ctx, s, lost) // on failure, the peer's next request repeats this
	}
	if isNew {
		return reject(codes.Unavailable, Refusal_UNKNOWN,
			"its etcd is new and has no record of this cluster: run clustermesh kvstore restore there, "+
				"or disconnect and reconnect")
	}
	return reject(codes.Unavailable, Refusal_UNKNOWN, "its etcd has lost this connection, and no restored backup "+
		"had it: run clustermesh kvstore restore there with a newer one, or disconnect and reconnect")
}
