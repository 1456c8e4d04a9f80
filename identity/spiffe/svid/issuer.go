package svid

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"

	"causeway/identity/spiffe/upstream"
	"causeway/kvstore"
)

// Store holds the CA's state, including its keys.
type Store interface {
	// Load returns empty Data if there is no CA yet.
	Load(ctx context.Context) (Stored, error)
	// Save fails with [kvstore.ErrConflict] unless the state is still at version.
	Save(ctx context.Context, data []byte, version string) error
	// String names the store in messages.
	String() string
}

// Stored is the content of a Store.
type Stored struct {
	Data    []byte
	Version string
	// Request starts a rotation whenever it gets a new value.
	Request string
}

// External supplies a CA that another system maintains.
type External interface {
	KeyPair(ctx context.Context) (KeyPair, error)
	String() string
}

// ErrUnusable marks a Store or External that is known to be missing or invalid.
// It stops issuance, whereas an outage leaves the last known CA in use.
var ErrUnusable = errors.New("cannot be used")

// Config configures an [Issuer].
type Config struct {
	TrustDomain string
	// Cluster defaults to the first label of TrustDomain; see [TrustDomain].
	Cluster     string
	Granularity Granularity
	// Names is nil if SVIDs have no DNS names.
	Names Names
	TTL   time.Duration
	Store Store
	// External is nil if the CA is generated.
	External External
	// Upstream, instead of External, holds an intermediate that an
	// [upstream.Renewer] keeps fresh.
	Upstream upstream.Store
	// Etcd is the cluster's etcd, in which peers find the bundle.
	Etcd kvstore.Store
	JWT  JWTConfig
	// Now defaults to time.Now.
	Now func() time.Time
	Log *slog.Logger
}

// Issuer signs SVIDs for any pod: its callers decide who may ask. It implements
// [Authority].
type Issuer struct {
	cfg    Config
	domain spiffeid.TrustDomain
	jwt    jwtKeyring

	mu      sync.Mutex
	active  *ca
	trust   Trust
	problem error // stops issuance
}

const syncTimeout = 10 * time.Second

// NewIssuer returns an issuer that signs nothing until it has synced.
func NewIssuer(cfg Config) (*Issuer, error) {
	if err := errors.Join(CheckTrustDomain(cfg.TrustDomain), cfg.Granularity.Check()); err != nil {
		return nil, err
	}
	domain := spiffeid.RequireTrustDomainFromString(cfg.TrustDomain)
	if cfg.Cluster == "" {
		if strings.Count(cfg.TrustDomain, ".") != 1 {
			return nil, fmt.Errorf("trust domain %q: want CLUSTER.MESH, or the cluster's name as well", cfg.TrustDomain)
		}
		cfg.Cluster, _, _ = strings.Cut(cfg.TrustDomain, ".")
	}
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	return &Issuer{
		cfg: cfg, domain: domain, trust: Trust{Bundle: Bundle{Domain: cfg.TrustDomain}, TTL: cfg.TTL},
		problem: fmt.Errorf("the workload CA in %s has not been read yet", cfg.Store),
	}, nil
}

// Run syncs until ctx ends.
func (i *Issuer) Run(ctx context.Context) error {
	var oidc sync.WaitGroup
	defer oidc.Wait()
	oidc.Go(func() { i.serveOIDC(ctx) })
	for last := ""; ctx.Err() == nil; {
		pause := PollInterval(i.cfg.TTL)
		switch err := i.Sync(ctx); {
		case err == nil || ctx.Err() != nil:
			last = ""
		case errors.Is(err, kvstore.ErrConflict): // Another issuer took the step.
			pause = 100 * time.Millisecond
		default:
			pause = min(pause, 2*time.Second)
			if err.Error() != last {
				last = err.Error()
				i.cfg.Log.Warn("failed to sync the workload CA; will retry", "error", err)
			}
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
		}
	}
	return nil
}

// Sync reads the CA, takes the rotation steps that are due, and publishes the
// bundle.
func (i *Issuer) Sync(ctx context.Context) error {
	i.syncJWT(ctx)
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	s, err := i.step(ctx)
	i.adopt(s, err)
	if err != nil {
		return err
	}
	current, err := i.publish(ctx, s)
	if err != nil {
		return fmt.Errorf("publish the trust bundle: %w", err)
	}
	if s.Next == nil || !s.Next.Published.IsZero() {
		return nil
	}
	s.Next.Published = i.cfg.Now().UTC()
	if err := i.cfg.Store.Save(ctx, s.encode(), current.Version); err != nil {
		return err
	}
	i.adopt(s, nil)
	i.cfg.Log.Info("published a new workload CA", "signsFrom", s.Next.Published.Add(s.Next.Delay))
	return nil
}

// step returns the stored state after advancing it. With an error it returns
// the state if that is known, so that its bundle can still be served.
func (i *Issuer) step(ctx context.Context) (*state, error) {
	stored, err := i.cfg.Store.Load(ctx)
	if err != nil {
		return nil, fmt.Errorf("the workload CA in %s: %w", i.cfg.Store, err)
	}
	s, err := decodeState(stored.Data)
	if err != nil {
		return nil, fmt.Errorf("the workload CA in %s %w: %w", i.cfg.Store, ErrUnusable, err)
	}
	w := wanted{domain: i.domain, ttl: i.cfg.TTL, request: stored.Request, now: i.cfg.Now().UTC()}
	if i.cfg.Upstream != nil {
		w.external, err = i.upstreamCA(ctx, &s, w.now)
		w.pending = w.external == nil
	} else {
		w.external, err = i.external(ctx, w.now)
	}
	if err != nil {
		return &s, err
	}
	if err := s.advance(w); err != nil {
		return nil, err
	}
	if data := s.encode(); !bytes.Equal(data, stored.Data) {
		if err := i.cfg.Store.Save(ctx, data, stored.Version); err != nil {
			return nil, fmt.Errorf("save the workload CA in %s: %w", i.cfg.Store, err)
		}
	}
	return &s, nil
}

func (i *Issuer) external(ctx context.Context, now time.Time) (*slot, error) {
	if i.cfg.External == nil {
		return nil, nil
	}
	pair, err := i.cfg.External.KeyPair(ctx)
	if err != nil {
		return nil, fmt.Errorf("the workload CA in %s: %w", i.cfg.External, err)
	}
	c, err := pair.parse()
	if err == nil {
		err = c.try(i.domain, now)
	}
	if err != nil {
		return nil, fmt.Errorf("the workload CA in %s %w: %w", i.cfg.External, ErrUnusable, err)
	}
	return &slot{KeyPair: pair, ca: c}, nil
}

// adopt makes the result of a step visible to Sign and Trust.
func (i *Issuer) adopt(s *state, err error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if err == nil || errors.Is(err, ErrUnusable) || i.active == nil {
		i.problem = err
	}
	if s == nil || s.Active == nil {
		return
	}
	i.trust.Bundle.Roots = s.roots()
	i.trust.Expires = s.Active.ca.expires
	i.trust.Rotating = s.Next != nil
	i.trust.Switch = time.Time{}
	if s.Next != nil && !s.Next.Published.IsZero() {
		i.trust.Switch = s.Next.Published.Add(s.Next.Delay)
	}
	if err == nil {
		i.active = s.Active.ca
	}
}

// publish writes s's bundle to etcd. If it writes, or s has an unpublished root,
// it also confirms that s is current, and returns it as stored.
func (i *Issuer) publish(ctx context.Context, s *state) (current Stored, err error) {
	key := BundleKey(i.cfg.Cluster)
	entry, err := i.cfg.Etcd.Get(ctx, key)
	if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
		return current, err
	}
	value := Bundle{Domain: i.cfg.TrustDomain, Roots: s.roots(), JWTKeys: i.jwtKeysToPublish(ctx, entry.Value)}.Encode()
	published := bytes.Equal(entry.Value, value)
	if published && (s.Next == nil || !s.Next.Published.IsZero()) {
		return current, nil
	}
	// Reading the state after the key keeps a slow issuer from reverting the bundle.
	current, err = i.cfg.Store.Load(ctx)
	switch {
	case err != nil:
		return current, err
	case !bytes.Equal(current.Data, s.encode()):
		return current, kvstore.ErrConflict
	case published:
		return current, nil
	}
	if _, err := DecodeBundle(i.cfg.TrustDomain, value); err != nil {
		return current, fmt.Errorf("peers would reject it: %w", err)
	}
	return current, putAt(ctx, i.cfg.Etcd, key, entry.Revision, value)
}

// Sign implements [Authority].
func (i *Issuer) Sign(_ context.Context, pod Pod, csr []byte) ([]*x509.Certificate, error) {
	id, err := i.ID(pod)
	if err != nil {
		return nil, err
	}
	key, err := keyOf(csr)
	if err != nil {
		return nil, fmt.Errorf("%w: invalid CSR: %w", ErrDenied, err)
	}
	i.mu.Lock()
	active := i.active
	problem := i.problem
	i.mu.Unlock()
	if problem != nil {
		return nil, problem
	}
	names, err := i.namesOf(pod)
	if err != nil {
		return nil, err
	}
	names, _ = active.permitted(names)
	return active.sign(id, key, i.cfg.Now(), i.cfg.TTL, names...)
}

// Trust implements [Authority].
func (i *Issuer) Trust(context.Context) (Trust, error) {
	i.mu.Lock()
	defer i.mu.Unlock()
	trust := i.trust
	i.addJWTTrust(&trust)
	if i.problem != nil {
		trust.Problem = i.problem.Error()
	}
	return trust, nil
}
