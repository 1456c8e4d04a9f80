package svid

import (
	"bytes"
	"context"
	"crypto"
	"errors"
	"fmt"
	"sync"
	"time"

	"causeway/kvstore"
)

const (
	jwtSyncTimeout = 5 * time.Second
	// jwtSyncAttempts bounds the retries after another issuer has taken a step.
	jwtSyncAttempts = 3
)

// jwtKeyring is an issuer's view of the JWT signing keys.
type jwtKeyring struct {
	mu     sync.Mutex
	active *jwtKey
	public map[string]crypto.PublicKey
	// problem stops issuance. listenProblem is why OIDC discovery is not served.
	problem, listenProblem error
	// logged is the last sync error that was logged.
	logged string
}

func (r *jwtKeyring) signingKey() (*jwtKey, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.active == nil && r.problem == nil {
		return nil, errors.New("the JWT signing keys have not been read yet")
	}
	return r.active, r.problem
}

func (r *jwtKeyring) publicKeys() map[string]crypto.PublicKey {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.public
}

// addJWTTrust adds the state of JWT-SVIDs to t.
func (i *Issuer) addJWTTrust(t *Trust) {
	r := &i.jwt
	r.mu.Lock()
	defer r.mu.Unlock()
	t.Bundle.JWTKeys = r.public
	t.JWTIssuer = i.cfg.JWT.Issuer
	switch {
	case r.problem != nil:
		t.JWTProblem = "JWT-SVIDs cannot be issued: " + r.problem.Error()
	case r.listenProblem != nil:
		t.JWTProblem = "OIDC discovery is not served: " + r.listenProblem.Error()
	}
}

// syncJWT reads and rotates the signing keys. Its failure does not affect X.509
// SVIDs, nor theirs this. In an outage, the last known key stays in use.
func (i *Issuer) syncJWT(ctx context.Context) {
	if i.cfg.JWT.Store == nil {
		return
	}
	s, err := i.stepJWT(ctx)
	for n := 1; n < jwtSyncAttempts && errors.Is(err, kvstore.ErrConflict); n++ {
		s, err = i.stepJWT(ctx)
	}
	r := &i.jwt
	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		r.active, r.public, r.problem, r.logged = s.Active, s.publicKeys(), nil, ""
		return
	}
	err = fmt.Errorf("the JWT signing keys in %s: %w", i.cfg.JWT.Store, err)
	if errors.Is(err, ErrUnusable) || r.active == nil {
		r.problem = err
	}
	if ctx.Err() == nil && err.Error() != r.logged {
		r.logged = err.Error()
		i.cfg.Log.Warn("failed to sync the JWT signing keys; will retry", "error", err)
	}
}

func (i *Issuer) stepJWT(ctx context.Context) (s jwtState, err error) {
	reading, cancel := context.WithTimeout(ctx, jwtSyncTimeout)
	defer cancel()
	stored, err := i.cfg.JWT.Store.Load(reading)
	if err != nil {
		return s, err
	}
	if s, err = decodeJWTState(stored.Data); err != nil {
		return s, fmt.Errorf("they %w: %w", ErrUnusable, err)
	}
	var published map[string]crypto.PublicKey
	if s.Next != nil && s.Next.Since.IsZero() {
		// While etcd is down, the key only waits longer. The rest must still succeed.
		limited, cancel := context.WithTimeout(reading, jwtSyncTimeout/2)
		defer cancel()
		if entry, err := i.cfg.Etcd.Get(limited, BundleKey(i.cfg.Cluster)); err == nil {
			published = i.jwtKeysIn(entry.Value)
		}
	}
	if err := s.advance(i.cfg.Now().UTC(), published); err != nil {
		return s, fmt.Errorf("generate a key: %w", err)
	}
	if data := s.encode(); !bytes.Equal(data, stored.Data) {
		// Generating RSA keys can take longer than the timeout when CPU is scarce.
		writing, cancel := context.WithTimeout(ctx, jwtSyncTimeout)
		defer cancel()
		err = i.cfg.JWT.Store.Save(writing, data, stored.Version)
	}
	return s, err
}

func (i *Issuer) jwtKeysIn(bundle []byte) map[string]crypto.PublicKey {
	b, _ := DecodeBundle(i.cfg.TrustDomain, bundle) // An invalid one has no keys.
	return b.JWTKeys
}

// jwtKeysToPublish returns the keys for the bundle that will replace published.
// It reads the store, because this issuer's own view may be older than published.
// If that fails, the published keys stay.
func (i *Issuer) jwtKeysToPublish(ctx context.Context, published []byte) map[string]crypto.PublicKey {
	if i.cfg.JWT.Store == nil {
		return nil
	}
	if stored, err := i.cfg.JWT.Store.Load(ctx); err == nil {
		if s, err := decodeJWTState(stored.Data); err == nil {
			return s.publicKeys()
		}
	}
	return i.jwtKeysIn(published)
}
