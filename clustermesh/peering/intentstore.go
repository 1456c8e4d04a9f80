package peering

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"

	"causeway/identity/pki"
	"causeway/internal/codec"
	"causeway/internal/intent"
	"causeway/internal/validate"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

// intentPrefix has a key for each current or former peer. It is under
// HoldersPrefix, which nodes may read too.
const intentPrefix = HoldersPrefix + "intent/"

func decodeIntent(value []byte) (i storedIntent, err error) {
	if err = codec.Unmarshal(value, &i); err == nil {
		err = errors.Join(validate.Name("cluster", i.Peer), checkScope(i.Scope()))
	}
	if err != nil {
		return storedIntent{}, fmt.Errorf("the decisions about a peer are invalid: %w", err)
	}
	return i, nil
}

// intentAt decodes an entry. A damaged one counts as missing, so that the record
// and the nodes' copies replace it.
func intentAt(peer string, value []byte) storedIntent {
	if i, err := decodeIntent(value); err == nil && i.Peer == peer {
		return i
	}
	return storedIntent{Peer: peer}
}

func intentSeal(ca *pki.Authority, i intent.Intent) string {
	key := sha256.Sum256(append([]byte("causeway peer intent\n"), ca.KeyPEM()...))
	mac := hmac.New(sha256.New, key[:])
	mac.Write(encode(i))
	return hex.EncodeToString(mac.Sum(nil))
}

// snapshot is a peer's state as it is stored.
type snapshot struct {
	peerState
	intentRevision, recordRevision int64
	// damage is why an existing record is unreadable.
	damage error
}

// read returns a consistent snapshot.
func (r *recordStore) read(ctx context.Context, peer string) (s snapshot, err error) {
	for first := true; ; first = false {
		entry, err := r.Store.Get(ctx, intentPrefix+peer)
		if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
			return s, fmt.Errorf("read the record of peer %s: %w", peer, err)
		}
		if !first && entry.Revision == s.intentRevision {
			return s, nil
		}
		p, found, err := r.get(ctx, peer)
		if err != nil && p.revision == 0 {
			return s, err
		}
		s = snapshot{peerState{storedIntent: intentAt(peer, entry.Value)}, entry.Revision, p.revision, err}
		if found {
			s.record = &p.Peer
		}
	}
}

// current returns a peer's state, with its intent completed.
func (r *recordStore) current(ctx context.Context, peer string) (snapshot, error) {
	s, err := r.read(ctx, peer)
	if err = errors.Join(err, s.damage); err == nil {
		s.adopt(r.Now())
	}
	return s, err
}

func sameRecord(a, b *Peer) bool {
	return a == b || (a != nil && b != nil && bytes.Equal(EncodePeer(*a), EncodePeer(*b)))
}

// writes returns the operations that replace one state with another.
func (r *recordStore) writes(ca *pki.Authority, from, to peerState) (ops []kvstore.Op) {
	if to.Seal != "" || to.Lost || !intentAt(to.Peer, nil).Covers(to.Intent) {
		to.Seal = intentSeal(ca, to.Intent)
	}
	if to.expired(r.Now()) && from.expired(r.Now()) {
		return []kvstore.Op{{Kind: kvstore.OpDelete, Key: intentPrefix + to.Peer}}
	}
	if value := encode(to.storedIntent); !bytes.Equal(value, encode(from.storedIntent)) {
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: intentPrefix + to.Peer, Value: value})
	}
	connected := (from.Link.Value.State == intent.Active && to.Link.Value.State != intent.Active) || // with a lost record
		(from.record != nil && from.record.State == Connected)
	if connected && (to.record == nil || to.record.State == Left) {
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: keyExpiryKey, Value: exposedKeys(r.Now())})
	}
	switch {
	case sameRecord(from.record, to.record):
	case to.record == nil:
		ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: PeerKey(to.Peer)})
	default:
		p := *to.record
		r.seal(&p)
		ops = append(ops, kvstore.Op{Kind: kvstore.OpPut, Key: PeerKey(to.Peer), Value: EncodePeer(p)})
	}
	return ops
}

// commit replaces a snapshot, or returns [kvstore.ErrConflict] if that is outdated.
func (r *recordStore) commit(ctx context.Context, from snapshot, to peerState, more ...kvstore.Op) error {
	ca, err := r.authority(ctx)
	if err != nil {
		return err
	}
	ops := r.writes(ca, from.peerState, to)
	if len(ops) == 0 {
		return nil
	}
	err = r.Store.Txn(ctx, []kvstore.Condition{
		{Key: intentPrefix + to.Peer, Revision: from.intentRevision},
		{Key: PeerKey(to.Peer), Revision: from.recordRevision},
	}, append(ops, more...))
	if err != nil {
		return fmt.Errorf("write the record of peer %s: %w", to.Peer, err)
	}
	return nil
}

// decide changes a peer's state, and makes its record and its etcd user follow the
// intent. change may be nil, and is repeated after a concurrent write.
func (r *recordStore) decide(
	ctx context.Context, peer string, change func(*peerState) error, more ...kvstore.Op,
) error {
	for {
		from, err := r.read(ctx, peer)
		if err != nil {
			return err
		}
		to := from.peerState
		to.Lost = to.Lost || from.damage != nil // which is no disconnect
		to.adopt(r.Now())
		if change != nil {
			err = change(&to)
		}
		to.conform(r.Now())
		if to.record == nil && from.damage != nil {
			return from.damage
		}
		if err == nil {
			err = r.withUser(ctx, from.peerState, to, func() error { return r.commit(ctx, from, to, more...) })
		}
		if !errors.Is(err, kvstore.ErrConflict) {
			return err
		}
	}
}

// grant is the etcd user that a record needs, if any.
type grant struct{ user, prefix string }

func grantOf(p *Peer) grant {
	if p == nil || p.State == Left {
		return grant{}
	}
	return grant{p.User, readPrefix(p.Scope)}
}

// withUser removes access before write, and adds it afterwards. A failure thus never
// leaves more access than the record has.
func (r *recordStore) withUser(ctx context.Context, from, to peerState, write func() error) error {
	old := grantOf(from.record)
	next := grantOf(to.record)
	if old == next {
		return write()
	}
	return r.administer(ctx, func(access Administrator) (err error) {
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
func (r *recordStore) syncUser(ctx context.Context, access Administrator, peer, former string) error {
	for has := (grant{user: former}); ; {
		p, found, err := r.get(ctx, peer)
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

// repairUser completes an earlier decide that failed after its write.
func (r *recordStore) repairUser(ctx context.Context, peer string) error {
	return r.administer(ctx, func(access Administrator) error { return r.syncUser(ctx, access, peer, "") })
}

// intents lists the stored intents.
func (r *recordStore) intents(ctx context.Context) (all []storedIntent, err error) {
	entries, err := r.Store.List(ctx, intentPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the decisions about peers: %w", err)
	}
	for _, e := range entries {
		if i, err := decodeIntent(e.Value); err == nil {
			all = append(all, i)
		}
	}
	return all, nil
}
