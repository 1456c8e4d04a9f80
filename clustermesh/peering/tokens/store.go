package tokens

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/records"
	"causeway/identity/pki"
	"causeway/internal/scope"
	"causeway/kvstore"
)

// DefaultTTL is the default token lifetime.
const DefaultTTL = 15 * time.Minute

const (
	MinTTL = 10 * time.Second
	MaxTTL = 24 * time.Hour
	// IntroductionTTL is the lifetime of a token that is created for one
	// cluster and handed over automatically.
	IntroductionTTL = 5 * time.Minute
	// tokenRetention is how long used and expired tokens are kept, so that a
	// late client gets the reason for the rejection.
	tokenRetention = time.Hour
	// maxTokens limits the stored token records.
	maxTokens = 256
)

// Options holds the options for CreateToken.
type Options struct {
	TTL time.Duration // DefaultTTL if 0; 10 s to 24 h
	// Isolated prevents the joining cluster from being introduced to this
	// cluster's peers.
	Isolated bool
	// Scope limits what this cluster shares with the joining cluster. A limited
	// scope implies Isolated.
	Scope scope.Scope
	// AliasPodIPs is as in ConnectOptions.
	AliasPodIPs bool
	// Widen lets Scope replace a narrower scope that the joining cluster had before.
	Widen bool
	// Via makes the token valid only through this hub, and implies Isolated.
	Via string
	// Authority, if set, is the fingerprint of the only CA that may use the token.
	Authority string
}

// Store creates and checks join tokens, and the transit guests that go with
// them (guests.go).
type Store struct {
	*process.Env
	Failures FailureLimiter
}

// Create stores the record of a new token, and returns the token with its expiry. It is
// valid for the cluster named only, or for any cluster if only is empty.
func (s *Store) Create(ctx context.Context, t Token, o Options, only string) (Token, error) {
	if err := s.prune(ctx); err != nil {
		return Token{}, err
	}
	now := s.Now()
	t.Expires = now.Add(o.TTL).Truncate(time.Second).UTC()
	if _, err := Parse(t.String()); err != nil {
		return Token{}, fmt.Errorf(
			"create a token: %w: set peering.endpoints to addresses that other clusters can reach", err)
	}
	record := RecordOf(t)
	record.Created = now.UTC()
	record.Node = s.Self.Node
	record.Isolated = o.Isolated
	record.For = only
	record.AliasPodIPs = o.AliasPodIPs
	record.Scope = o.Scope
	record.Widen = o.Widen
	if o.Scope.Limited() {
		record.Isolated = true
	}
	if o.Authority != "" {
		record.ForAuthority = []byte(o.Authority)
	}
	writes := []kvstore.Op{{Kind: kvstore.OpPut, Key: Key(t.ID), Value: EncodeRecord(record)}}
	if len(t.Transit) > 0 || t.Hub != "" {
		writes = append(writes, PutGuest(t.ID, t.Secret, t.Hub, t.Expires))
	}
	if err := s.Store.Txn(ctx, []kvstore.Condition{{Key: Key(t.ID)}}, writes); err != nil {
		return Token{}, fmt.Errorf("write the token's record: %w", err)
	}
	s.Log.Info("created a token", "token", t, "expires", t.Expires, "for", only)
	return t, nil
}

// prune deletes old token records and expired guests. It fails if
// maxTokens remain.
func (s *Store) prune(ctx context.Context) error {
	entries, err := s.Store.List(ctx, KeyPrefix)
	if err != nil {
		return fmt.Errorf("list the tokens: %w", err)
	}
	remaining := 0
	for _, e := range entries {
		r, err := DecodeRecord(e.Key, e.Value)
		if err == nil && s.Now().Before(r.retainedUntil()) {
			remaining++
			continue
		}
		if err != nil {
			s.Log.Warn("deleted an unreadable token record", "key", e.Key, "error", err)
		}
		if err := s.Store.Delete(ctx, e.Key); err != nil {
			return fmt.Errorf("delete an old token: %w", err)
		}
	}
	if remaining >= maxTokens {
		return fmt.Errorf(
			"there are already %d tokens: delete some with clustermesh token delete, or wait for them to expire",
			remaining)
	}
	return s.pruneGuests(ctx, func(g Guest) bool { return s.Now().After(g.Expires) })
}

// PruneUsedBy deletes the records of a cluster's used tokens except the
// newest, so that repeated joins leave only one. A failure is harmless.
func (s *Store) PruneUsedBy(ctx context.Context, cluster, newest string) {
	records, err := s.List(ctx)
	for _, r := range records {
		if err == nil && r.UsedBy == cluster && r.ID != newest {
			err = s.Store.Delete(ctx, Key(r.ID))
		}
	}
	if err != nil {
		s.Log.Debug("failed to delete old token records; they will expire", "cluster", cluster, "error", err)
	}
}

// GiveBack makes the token valid again with which a cluster has just failed to connect.
func (s *Store) GiveBack(ctx context.Context, cluster string) error {
	entries, err := s.Store.List(ctx, KeyPrefix)
	if err != nil {
		return err
	}

	for _, e := range entries {
		r, err := DecodeRecord(e.Key, e.Value)
		// Tokens for one cluster are created anew for each attempt.
		if err != nil || r.UsedBy != cluster || r.For != "" || s.Now().Sub(r.UsedAt) > records.JoiningTTL {
			continue
		}

		r.UsedBy = ""
		r.UsedAt = time.Time{}
		writes := []kvstore.Op{{Kind: kvstore.OpPut, Key: e.Key, Value: EncodeRecord(r)}}
		var guest Guest
		if stored, err := s.Store.Get(ctx, GuestsPrefix+r.ID); err == nil && json.Unmarshal(stored.Value, &guest) == nil {
			guest.Expires = r.Expires
			writes = append(writes, kvstore.Op{Kind: kvstore.OpPut, Key: stored.Key, Value: records.Encode(guest)})
		}

		s.Log.Warn("a connect was rolled back, so its token is valid again", "cluster", cluster, "token", r.ID)
		return s.Store.Txn(ctx, []kvstore.Condition{{Key: e.Key, Revision: e.Revision}}, writes)
	}
	return nil
}

// retainedUntil returns the time at which the record may be deleted.
func (r Record) retainedUntil() time.Time {
	if !r.UsedAt.IsZero() {
		return r.UsedAt.Add(tokenRetention)
	}
	return r.Expires.Add(tokenRetention)
}

// List returns the records that are still retained, oldest first.
func (s *Store) List(ctx context.Context) (records []Record, err error) {
	entries, err := s.Store.List(ctx, KeyPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the tokens: %w", err)
	}
	for _, e := range entries {
		r, err := DecodeRecord(e.Key, e.Value)
		if err != nil {
			s.Log.Warn("cannot read a token record", "key", e.Key, "error", err)
			continue
		}
		if s.Now().Before(r.retainedUntil()) {
			records = append(records, r)
		}
	}
	slices.SortFunc(records, func(a, b Record) int { return a.Created.Compare(b.Created) })
	return records, nil
}

// ErrNoToken means that the token does not exist.
var ErrNoToken = errors.New("there is no token")

// Delete revokes a token, or returns [ErrNoToken].
func (s *Store) Delete(ctx context.Context, id string) error {
	if err := checkID(id); err != nil {
		return err
	}
	_, err := s.Store.Get(ctx, Key(id))
	if errors.Is(err, kvstore.ErrNotFound) {
		return fmt.Errorf("%w %s: see clustermesh token list", ErrNoToken, id)
	}
	if err == nil {
		err = s.Store.Txn(ctx, nil, []kvstore.Op{
			{Kind: kvstore.OpDelete, Key: Key(id)}, {Kind: kvstore.OpDelete, Key: GuestsPrefix + id},
		})
	}
	if err != nil {
		return fmt.Errorf("delete token %s: %w", id, err)
	}
	return nil
}

// Found is the record of a token that a client has presented.
type Found struct {
	Record
	Revision int64
}

// Authenticate returns the record of a token that a cluster presents from source, or the
// reason that the token is invalid. An error is [ErrTooManyFailures], or a failure of
// the local etcd.
func (s *Store) Authenticate(
	ctx context.Context, source netip.Prefix, id string, secret []byte, cluster string,
) (p Found, invalid string, err error) {
	if err := s.Failures.Allowed(source, s.Now()); err != nil {
		// Not logged: the earlier failures were, and these are unbounded.
		return Found{}, "", err
	}

	p, invalid, err = s.findToken(ctx, id, secret)
	if err != nil {
		return Found{}, "", err
	}
	if invalid == "" && p.For != "" && p.For != cluster {
		invalid = fmt.Sprintf("the token is only valid for cluster %s", p.For)
	}
	if invalid == "" {
		return p, "", nil
	}

	s.Failures.Fail(source, s.Now())
	s.Log.Warn("rejected a token", "id", nodelink.Sanitize(id), "from", source, "why", invalid)
	return Found{}, invalid, nil
}

// Reserve makes a token valid only for one cluster and its CA.
func (s *Store) Reserve(ctx context.Context, p Found, cluster string, ca pki.Fingerprint) error {
	p.For = cluster
	p.ForAuthority = ca[:]
	return s.Store.CompareAndSwap(ctx, Key(p.ID), p.Revision, EncodeRecord(p.Record))
}

// findToken returns a token's record, or the reason that the token is invalid.
// An error is a failure of the local etcd.
func (s *Store) findToken(ctx context.Context, id string, secret []byte) (p Found, invalid string, err error) {
	const unknown = "unknown token: it was deleted, or created by another cluster; create a new one"
	if checkID(id) != nil || len(secret) != SecretSize {
		return p, unknown, nil
	}
	entry, err := s.Store.Get(ctx, Key(id))
	if errors.Is(err, kvstore.ErrNotFound) {
		return p, unknown, nil
	}
	if err != nil {
		return p, "", err
	}
	r, err := DecodeRecord(entry.Key, entry.Value)
	if err != nil {
		return p, "", err
	}
	sum := sha256.Sum256(secret)
	switch now := s.Now(); {
	case subtle.ConstantTimeCompare(sum[:], r.Secret) != 1:
		return p, unknown, nil // do not reveal that a guessed ID exists
	case r.UsedBy != "":
		return p, fmt.Sprintf(
			"the token was already used by cluster %s at %s: tokens are single-use, so create a new one",
			r.UsedBy, records.FormatTime(r.UsedAt)), nil
	case !now.Before(r.Expires):
		return p, fmt.Sprintf("the token expired %s ago, at %s: create a new one",
			now.Sub(r.Expires).Round(time.Second), records.FormatTime(r.Expires)), nil
	}
	return Found{Record: r, Revision: entry.Revision}, "", nil
}

// MarkUsed returns the conditional write that marks a token as used.
func (p Found) MarkUsed(cluster string, now time.Time) (kvstore.Condition, kvstore.Op) {
	p.UsedBy = cluster
	p.UsedAt = now
	key := Key(p.ID)
	return kvstore.Condition{Key: key, Revision: p.Revision}, kvstore.Op{
		Kind: kvstore.OpPut, Key: key, Value: EncodeRecord(p.Record),
	}
}
