package peerstore

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"

	"causeway/clustermesh/peering/gossipkeys"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/codec"
	"causeway/internal/intent"
	"causeway/internal/scope"
	"causeway/internal/validate"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

// IntentPrefix has a key for each current or former peer. It is under
// HoldersPrefix, which nodes may read too.
const IntentPrefix = records.HoldersPrefix + "intent/"

func DecodeIntent(value []byte) (i StoredIntent, err error) {
	if err = codec.Unmarshal(value, &i); err == nil {
		err = errors.Join(validate.Name("cluster", i.Peer), records.CheckScope(i.Scope()))
	}
	if err != nil {
		return StoredIntent{}, fmt.Errorf("the decisions about a peer are invalid: %w", err)
	}
	return i, nil
}

// intentAt decodes an entry. A damaged one counts as missing, so that the record
// and the nodes' copies replace it.
func intentAt(peer string, value []byte) StoredIntent {
	if i, err := DecodeIntent(value); err == nil && i.Peer == peer {
		return i
	}
	return StoredIntent{Peer: peer}
}

func SealOf(ca *pki.Authority, i intent.Intent) string {
	key := sha256.Sum256(append([]byte("causeway peer intent\n"), ca.KeyPEM()...))
	mac := hmac.New(sha256.New, key[:])
	mac.Write(records.Encode(i))
	return hex.EncodeToString(mac.Sum(nil))
}

// Snapshot is a peer's state as it is stored.
type Snapshot struct {
	State
	IntentRevision, recordRevision int64
	// Damage is why an existing record is unreadable.
	Damage error
}

// Read returns a consistent snapshot.
func (r *Store) Read(ctx context.Context, peer string) (s Snapshot, err error) {
	for first := true; ; first = false {
		entry, err := r.Store.Get(ctx, IntentPrefix+peer)
		if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
			return s, fmt.Errorf("read the record of peer %s: %w", peer, err)
		}
		if !first && entry.Revision == s.IntentRevision {
			return s, nil
		}
		p, found, err := r.Get(ctx, peer)
		if err != nil && p.Revision == 0 {
			return s, err
		}
		s = Snapshot{State{StoredIntent: intentAt(peer, entry.Value)}, entry.Revision, p.Revision, err}
		if found {
			s.Record = &p.Peer
		}
	}
}

// Current returns a peer's state, with its intent completed.
func (r *Store) Current(ctx context.Context, peer string) (Snapshot, error) {
	s, err := r.Read(ctx, peer)
	if err = errors.Join(err, s.Damage); err == nil {
		s.Adopt(r.Now())
	}
	return s, err
}

func SameRecord(a, b *records.Peer) bool {
	return a == b || (a != nil && b != nil && bytes.Equal(records.EncodePeer(*a), records.EncodePeer(*b)))
}

// Writes returns the operations that replace one state with another.
func (r *Store) Writes(ca *pki.Authority, from, to State) (ops []kvstore.Op) {
	if to.Seal != "" || to.Lost || !intentAt(to.Peer, nil).Covers(to.Intent) {
		to.Seal = SealOf(ca, to.Intent)
	}
	if to.expired(r.Now()) && from.expired(r.Now()) {
		return []kvstore.Op{{Kind: kvstore.OpDelete, Key: IntentPrefix + to.Peer}}
	}
	if value := records.Encode(to.StoredIntent); !bytes.Equal(value, records.Encode(from.StoredIntent)) {
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: IntentPrefix + to.Peer, Value: value})
	}
	connected := (from.Link.Value.State == intent.Active && to.Link.Value.State != intent.Active) || // with a lost record
		(from.Record != nil && from.Record.State == records.Connected)
	if connected && (to.Record == nil || to.Record.State == records.Left) {
		ops = append(ops, kvstore.Op{
			Kind: kvstore.OpPut, Key: gossipkeys.ExpiryKey, Value: gossipkeys.ExposedExpiry(r.Now()),
		})
	}
	switch {
	case SameRecord(from.Record, to.Record):
	case to.Record == nil:
		ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: records.PeerKey(to.Peer)})
	default:
		p := *to.Record
		r.Seal(&p)
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: records.PeerKey(to.Peer), Value: records.EncodePeer(p)})
	}
	return ops
}

// Commit replaces a snapshot, or returns [kvstore.ErrConflict] if that is outdated.
func (r *Store) Commit(ctx context.Context, from Snapshot, to State, more ...kvstore.Op) error {
	ca, err := r.Authority(ctx)
	if err != nil {
		return err
	}
	ops := r.Writes(ca, from.State, to)
	if len(ops) == 0 {
		return nil
	}
	err = r.Store.Txn(ctx, []kvstore.Condition{
		{Key: IntentPrefix + to.Peer, Revision: from.IntentRevision},
		{Key: records.PeerKey(to.Peer), Revision: from.recordRevision},
	}, append(ops, more...))
	if err != nil {
		return fmt.Errorf("write the record of peer %s: %w", to.Peer, err)
	}
	return nil
}

// Decide changes a peer's state, and makes its record and its etcd user follow the
// intent. change may be nil, and is repeated after a concurrent write.
func (r *Store) Decide(
	ctx context.Context, peer string, change func(*State) error, more ...kvstore.Op,
) error {
	for {
		from, err := r.Read(ctx, peer)
		if err != nil {
			return err
		}
		to := from.State
		to.Lost = to.Lost || from.Damage != nil // which is no disconnect
		to.Adopt(r.Now())
		if change != nil {
			err = change(&to)
		}
		to.Conform(r.Now())
		if to.Record == nil && from.Damage != nil {
			return from.Damage
		}
		if err == nil {
			err = r.withUser(ctx, from.State, to, func() error { return r.Commit(ctx, from, to, more...) })
		}
		if !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
}

// grant is the etcd user that a record needs, if any.
type grant struct{ user, prefix string }

func grantOf(p *records.Peer) grant {
	if p == nil || p.State == records.Left {
		return grant{}
	}
	return grant{p.User, ReadPrefix(p.Scope)}
}

// withUser removes access before write, and adds it afterwards. A failure thus never
// leaves more access than the record has.
func (r *Store) withUser(ctx context.Context, from, to State, write func() error) error {
	old := grantOf(from.Record)
	next := grantOf(to.Record)
	if old == next {
		return write()
	}
	return r.AsRoot(ctx, func(access Administrator) (err error) {
		switch {
		case old.user == "":
		case old.user != next.user:
			err = access.Revoke(ctx, old.user)
		case next.prefix == etcd.FilteredPrefix: // an etcd without the filter must deny the peer
			err = access.GrantRead(ctx, next.user, next.prefix)
		}
		if err != nil {
			return fmt.Errorf("restrict user %s in the local etcd: %w", old.user, err)
		}
		err = write()
		if err != nil && !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
		return errors.Join(err, r.syncUser(ctx, access, to.Peer, old.user))
	})
}

// syncUser gives the user of the stored record its access, and removes former if
// that is another user. Users are not part of etcd's transactions, so it repeats
// until the record has not changed meanwhile.
func (r *Store) syncUser(ctx context.Context, access Administrator, peer, former string) error {
	for has := (grant{user: former}); ; {
		p, found, err := r.Get(ctx, peer)
		var want grant
		if found {
			want = grantOf(&p.Peer)
		}
		if err != nil || want == has {
			return err
		}
		if has.user != "" && has.user != want.user {
			err = access.Revoke(ctx, has.user)
		}
		if err == nil && want.user != "" {
			err = access.GrantRead(ctx, want.user, want.prefix)
		}
		if err != nil {
			return fmt.Errorf("update the user of peer %s in the local etcd: %w", peer, err)
		}
		has = want
	}
}

// RepairUser completes an earlier decide that failed after its write.
func (r *Store) RepairUser(ctx context.Context, peer string) error {
	return r.AsRoot(ctx, func(access Administrator) error { return r.syncUser(ctx, access, peer, "") })
}

// Intents lists the stored intents.
func (r *Store) Intents(ctx context.Context) (all []StoredIntent, err error) {
	entries, err := r.Store.List(ctx, IntentPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the decisions about peers: %w", err)
	}
	for _, e := range entries {
		if i, err := DecodeIntent(e.Value); err == nil {
			all = append(all, i)
		}
	}
	return all, nil
}

// ReadPrefix returns the prefix that the etcd user of a peer with this scope is
// granted.
func ReadPrefix(s scope.Scope) string {
	if s.Export.All() {
		return kvstore.Prefix
	}
	return etcd.FilteredPrefix
}
