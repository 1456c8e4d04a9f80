package peering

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

	"google.golang.org/grpc/codes"

	"causeway/clustermesh/internal/nodelink"
	"causeway/identity/pki"
	"causeway/internal/connlimit"
	"causeway/internal/scope"
	"causeway/kvstore"
)

const (
	minTTL = 10 * time.Second
	maxTTL = 24 * time.Hour
	// introductionTTL is the lifetime of a token that is created for one
	// cluster and handed over automatically.
	introductionTTL = 5 * time.Minute
	// tokenRetention is how long used and expired tokens are kept, so that a
	// late client gets the reason for the rejection.
	tokenRetention = time.Hour
	// maxTokens limits the stored token records.
	maxTokens = 256
)

// TokenOptions holds the options for CreateToken.
type TokenOptions struct {
	TTL time.Duration // DefaultTTL if 0; 10 s to 24 h
	// Isolated prevents the joining cluster from being introduced to this
	// cluster's peers.
	Isolated bool
	// Scope limits what this cluster shares with the joining cluster. A limited
	// scope implies Isolated.
	Scope scope.Scope
	// aliasPodIPs is as in ConnectOptions.
	aliasPodIPs bool
	// Widen lets Scope replace a narrower scope that the joining cluster had before.
	Widen bool
	// Via makes the token valid only through this hub, and implies Isolated.
	Via string
	// authority, if set, is the fingerprint of the only CA that may use the token.
	authority string
}

// tokenStore creates and checks join tokens, and the transit guests that go with
// them (guests.go).
type tokenStore struct {
	*Env
	failures failureLimiter
}

// createToken creates a token for the cluster named only, or for any cluster if only is
// empty.
func (l *localCluster) createToken(ctx context.Context, store *tokenStore, o TokenOptions, only string) (Token, error) {
	authority, err := l.keys.authority(ctx)
	if err != nil {
		return Token{}, err
	}
	t := newToken()
	t.Mesh = l.Mesh
	t.Cluster = l.Self.Cluster
	t.Authority = authority.Fingerprint()

	if o.Via == "" {
		exposure := l.ownExposure(ctx)
		t.setEndpoints(l.ownEndpoints(), exposure.PublicEndpoints, exposure.Transit)
		return store.create(ctx, t, o, only)
	}

	if err := l.checkOwnHub(ctx, o.Via); err != nil {
		return Token{}, err
	}
	t.Hub = o.Via
	o.Isolated = true
	return store.create(ctx, t, o, only)
}

// create stores the record of a new token, and returns the token with its expiry. It is
// valid for the cluster named only, or for any cluster if only is empty.
func (s *tokenStore) create(ctx context.Context, t Token, o TokenOptions, only string) (Token, error) {
	if err := s.prune(ctx); err != nil {
		return Token{}, err
	}
	now := s.Now()
	t.Expires = now.Add(o.TTL).Truncate(time.Second).UTC()
	if _, err := ParseToken(t.String()); err != nil {
		return Token{}, fmt.Errorf(
			"create a token: %w: set peering.endpoints to addresses that other clusters can reach", err)
	}
	record := recordOf(t)
	record.Created = now.UTC()
	record.Node = s.Self.Node
	record.Isolated = o.Isolated
	record.For = only
	record.AliasPodIPs = o.aliasPodIPs
	record.Scope = o.Scope
	record.Widen = o.Widen
	if o.Scope.Limited() {
		record.Isolated = true
	}
	if o.authority != "" {
		record.ForAuthority = []byte(o.authority)
	}
	writes := []kvstore.Op{{Kind: kvstore.OpPut, Key: tokenKey(t.ID), Value: encodeTokenRecord(record)}}
	if len(t.Transit) > 0 || t.Hub != "" {
		writes = append(writes, putGuest(t.ID, t.Secret, t.Hub, t.Expires))
	}
	if err := s.Store.Txn(ctx, []kvstore.Condition{{Key: tokenKey(t.ID)}}, writes); err != nil {
		return Token{}, fmt.Errorf("write the token's record: %w", err)
	}
	s.Log.Info("created a token", "token", t, "expires", t.Expires, "for", only)
	return t, nil
}

// prune deletes old token records and expired guests. It fails if
// maxTokens remain.
func (s *tokenStore) prune(ctx context.Context) error {
	entries, err := s.Store.List(ctx, tokensPrefix)
	if err != nil {
		return fmt.Errorf("list the tokens: %w", err)
	}
	remaining := 0
	for _, e := range entries {
		r, err := decodeTokenRecord(e.Key, e.Value)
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

// pruneUsedBy deletes the records of a cluster's used tokens except the
// newest, so that repeated joins leave only one. A failure is harmless.
func (s *tokenStore) pruneUsedBy(ctx context.Context, cluster, newest string) {
	records, err := s.list(ctx)
	for _, r := range records {
		if err == nil && r.UsedBy == cluster && r.ID != newest {
			err = s.Store.Delete(ctx, tokenKey(r.ID))
		}
	}
	if err != nil {
		s.Log.Debug("failed to delete old token records; they will expire", "cluster", cluster, "error", err)
	}
}

// giveBack makes the token valid again with which a cluster has just failed to connect.
func (s *tokenStore) giveBack(ctx context.Context, cluster string) error {
	entries, err := s.Store.List(ctx, tokensPrefix)
	if err != nil {
		return err
	}

	for _, e := range entries {
		r, err := decodeTokenRecord(e.Key, e.Value)
		// Tokens for one cluster are created anew for each attempt.
		if err != nil || r.UsedBy != cluster || r.For != "" || s.Now().Sub(r.UsedAt) > joiningTTL {
			continue
		}

		r.UsedBy = ""
		r.UsedAt = time.Time{}
		writes := []kvstore.Op{{Kind: kvstore.OpPut, Key: e.Key, Value: encodeTokenRecord(r)}}
		var guest Guest
		if stored, err := s.Store.Get(ctx, guestsPrefix+r.ID); err == nil && json.Unmarshal(stored.Value, &guest) == nil {
			guest.Expires = r.Expires
			writes = append(writes, kvstore.Op{Kind: kvstore.OpPut, Key: stored.Key, Value: encode(guest)})
		}

		s.Log.Warn("a connect was rolled back, so its token is valid again", "cluster", cluster, "token", r.ID)
		return s.Store.Txn(ctx, []kvstore.Condition{{Key: e.Key, Revision: e.Revision}}, writes)
	}
	return nil
}

// retainedUntil returns the time at which the record may be deleted.
func (r TokenRecord) retainedUntil() time.Time {
	if !r.UsedAt.IsZero() {
		return r.UsedAt.Add(tokenRetention)
	}
	return r.Expires.Add(tokenRetention)
}

// list returns the records that are still retained, oldest first.
func (s *tokenStore) list(ctx context.Context) (records []TokenRecord, err error) {
	entries, err := s.Store.List(ctx, tokensPrefix)
	if err != nil {
		return nil, fmt.Errorf("list the tokens: %w", err)
	}
	for _, e := range entries {
		r, err := decodeTokenRecord(e.Key, e.Value)
		if err != nil {
			s.Log.Warn("cannot read a token record", "key", e.Key, "error", err)
			continue
		}
		if s.Now().Before(r.retainedUntil()) {
			records = append(records, r)
		}
	}
	slices.SortFunc(records, func(a, b TokenRecord) int { return a.Created.Compare(b.Created) })
	return records, nil
}

// ErrNoToken means that the token does not exist.
var ErrNoToken = errors.New("there is no token")

// delete revokes a token, or returns [ErrNoToken].
func (s *tokenStore) delete(ctx context.Context, id string) error {
	if err := checkID(id); err != nil {
		return err
	}
	_, err := s.Store.Get(ctx, tokenKey(id))
	if errors.Is(err, kvstore.ErrNotFound) {
		return fmt.Errorf("%w %s: see clustermesh token list", ErrNoToken, id)
	}
	if err == nil {
		err = s.Store.Txn(ctx, nil, []kvstore.Op{
			{Kind: kvstore.OpDelete, Key: tokenKey(id)}, {Kind: kvstore.OpDelete, Key: guestsPrefix + id},
		})
	}
	if err != nil {
		return fmt.Errorf("delete token %s: %w", id, err)
	}
	return nil
}

// foundToken is the record of a token that a client has presented.
type foundToken struct {
	TokenRecord
	revision int64
}

// presentedToken is a joiner's valid token.
type presentedToken struct {
	foundToken
	// terms is set by authenticateJoiner.
	terms terms
}

// authenticateToken validates a client's token. Its error is suitable as the response.
func (v *server) authenticateToken(ctx context.Context, c *Credential, cluster string) (presentedToken, error) {
	source := connlimit.SourceOf(nodelink.RemoteAddr(ctx))
	found, invalid, err := v.tokens.authenticate(ctx, source, c.GetId(), c.GetSecret(), cluster)
	switch {
	case errors.Is(err, errTooManyFailures):
		return presentedToken{}, reject(codes.ResourceExhausted, Refusal_TOKEN, "%s", err)
	case err != nil:
		return presentedToken{}, v.localFailure(err)
	case invalid != "":
		return presentedToken{}, reject(codes.PermissionDenied, Refusal_TOKEN, "%s", invalid)
	}
	return presentedToken{foundToken: found}, nil
}

// authenticate returns the record of a token that a cluster presents from source, or the
// reason that the token is invalid. An error is [errTooManyFailures], or a failure of
// the local etcd.
func (s *tokenStore) authenticate(
	ctx context.Context, source netip.Prefix, id string, secret []byte, cluster string,
) (p foundToken, invalid string, err error) {
	if err := s.failures.allowed(source, s.Now()); err != nil {
		// Not logged: the earlier failures were, and these are unbounded.
		return foundToken{}, "", err
	}

	p, invalid, err = s.findToken(ctx, id, secret)
	if err != nil {
		return foundToken{}, "", err
	}
	if invalid == "" && p.For != "" && p.For != cluster {
		invalid = fmt.Sprintf("the token is only valid for cluster %s", p.For)
	}
	if invalid == "" {
		return p, "", nil
	}

	s.failures.fail(source, s.Now())
	s.Log.Warn("rejected a token", "id", nodelink.Sanitize(id), "from", source, "why", invalid)
	return foundToken{}, invalid, nil
}

// reserve makes a token valid only for one cluster and its CA.
func (s *tokenStore) reserve(ctx context.Context, p foundToken, cluster string, ca pki.Fingerprint) error {
	p.For = cluster
	p.ForAuthority = ca[:]
	return s.Store.CompareAndSwap(ctx, tokenKey(p.ID), p.revision, encodeTokenRecord(p.TokenRecord))
}

// findToken returns a token's record, or the reason that the token is invalid.
// An error is a failure of the local etcd.
func (s *tokenStore) findToken(ctx context.Context, id string, secret []byte) (p foundToken, invalid string, err error) {
	const unknown = "unknown token: it was deleted, or created by another cluster; create a new one"
	if checkID(id) != nil || len(secret) != secretSize {
		return p, unknown, nil
	}
	entry, err := s.Store.Get(ctx, tokenKey(id))
	if errors.Is(err, kvstore.ErrNotFound) {
		return p, unknown, nil
	}
	if err != nil {
		return p, "", err
	}
	r, err := decodeTokenRecord(entry.Key, entry.Value)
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
			r.UsedBy, formatTime(r.UsedAt)), nil
	case !now.Before(r.Expires):
		return p, fmt.Sprintf("the token expired %s ago, at %s: create a new one",
			now.Sub(r.Expires).Round(time.Second), formatTime(r.Expires)), nil
	}
	return foundToken{TokenRecord: r, revision: entry.Revision}, "", nil
}

// usedBy returns the conditional write that marks a token as used.
func (p foundToken) usedBy(cluster string, now time.Time) (kvstore.Condition, kvstore.Op) {
	p.UsedBy = cluster
	p.UsedAt = now
	key := tokenKey(p.ID)
	return kvstore.Condition{Key: key, Revision: p.revision}, kvstore.Op{
		Kind: kvstore.OpPut, Key: key, Value: encodeTokenRecord(p.TokenRecord),
	}
}
