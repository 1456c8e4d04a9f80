package filter

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"sync"
	"time"

	"github.com/go-jose/go-jose/v4"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/state"
	"causeway/lb/routing"
	"causeway/lb/routing/credentials"
)

const (
	// Keys are fetched again after keysRefresh, while requests use the old ones.
	// If that fails, they are used until keysLifetime.
	keysRefresh  = 5 * time.Minute
	keysLifetime = 15 * time.Minute
	// keysPause is the least time between fetches, which any token with an invalid
	// signature can ask for. keysRetry takes its place while there are no keys.
	keysPause = 5 * time.Second
	keysRetry = time.Second
	// maxKeySets bounds the cache.
	maxKeySets = 1024
)

// keySets caches fetched keys, across changes of the routes.
type keySets struct {
	mu   sync.Mutex
	sets map[keySource]*keySet
	uses map[routing.Key][]keyUse
}

type keySource struct {
	provider    string // its digest
	certificate routing.ID
}

// digestOf identifies where a provider's keys come from, and how that is verified.
func digestOf(p *routing.JWTProvider) string {
	encoded, _ := json.Marshal([]any{p.URL, p.Backend, p.TLS}) // Rows are JSON.
	digest := sha256.Sum256(encoded)
	return string(digest[:])
}

func (c *keySets) of(source keySource) *keySet {
	c.mu.Lock()
	defer c.mu.Unlock()

	if s := c.sets[source]; s != nil {
		return s
	}

	if c.sets == nil {
		c.sets = map[keySource]*keySet{}
	}

	for other, s := range c.sets {
		if len(c.sets) >= maxKeySets || s.isAbandoned() {
			delete(c.sets, other)
		}
	}

	s := new(keySet)
	c.sets[source] = s
	return s
}

// keySet is the cached JWKS of one source.
type keySet struct {
	mu   sync.Mutex
	keys []jose.JSONWebKey
	// fetched is the end of the last successful fetch, and tried that of any.
	fetched, tried time.Time
	// running is closed when the current fetch has ended. It is nil without one.
	running chan struct{}
	failure fetchFailure
}

func (s *keySet) isAbandoned() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.running == nil && !s.tried.IsZero() && time.Since(s.tried) > keysLifetime
}

// keyFetch downloads a JWKS.
type keyFetch func() ([]jose.JSONWebKey, error)

// get returns the keys, or nil if there are none that have not expired. It waits
// for a fetch only then, or if the caller misses a key. prepare is called if a
// fetch is due, and may fail to leave that to another caller.
func (s *keySet) get(
	ctx context.Context, missing bool, prepare func() (keyFetch, error),
) []jose.JSONWebKey {
	s.mu.Lock()
	keys := s.current()
	pause := keysPause
	if keys == nil {
		missing = true
		pause = keysRetry
	}

	if s.running == nil && time.Since(s.tried) >= pause && (missing || time.Since(s.fetched) >= keysRefresh) {
		if fetch, err := prepare(); err != nil {
			s.failure = fetchFailure{err, time.Now()}
		} else {
			s.running = make(chan struct{})
			go s.run(fetch)
		}
	}

	running := s.running
	s.mu.Unlock()
	if !missing || running == nil {
		return keys
	}

	select {
	case <-running:
	case <-ctx.Done():
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	return s.current()
}

// current needs s.mu.
func (s *keySet) current() []jose.JSONWebKey {
	if time.Since(s.fetched) >= keysLifetime {
		return nil
	}
	return s.keys
}

func (s *keySet) run(fetch keyFetch) {
	keys, err := fetch()
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tried = time.Now()
	if err == nil {
		s.keys = keys
		s.fetched = s.tried
	}
	s.failure = fetchFailure{err, s.tried}
	close(s.running)
	s.running = nil
}

// fetchedKeys returns a provider's keys, as [keySet.get] does.
func (p *provider) fetchedKeys(r *request, missing bool) []jose.JSONWebKey {
	set := r.conn.f.keySets.of(keySource{p.digest, r.clientCertificate()})
	return set.get(r.ctx, missing, func() (keyFetch, error) { return p.prepareFetch(r) })
}

// prepareFetch returns a fetch that does not depend on the client, because all
// clients share its result: it has the node's identity, and outlives the request.
func (p *provider) prepareFetch(r *request) (keyFetch, error) {
	f := r.conn.f
	timeout := r.conn.authTimeout(p.backend)
	var send func(*http.Request) (*http.Response, error)
	switch {
	case p.backend != nil:
		to, ok := p.backend.destination(r, exchange.HTTP1)
		if !ok {
			f.warn("cannot fetch a JWKS", "issuer", p.Issuer, "error", unreachable(p.backend))
			return nil, unreachable(p.backend)
		}
		node := f.cfg.Table.Self().HostIdentity
		to.client = state.Client{Identity: node}
		to.identity = node
		to.guard = nil
		send = func(request *http.Request) (*http.Response, error) { return f.side.send(to, request) }
	case p.TLS != nil:
		send = func(request *http.Request) (*http.Response, error) {
			request.Close = true
			return newExternalTransport(p.TLS).RoundTrip(request)
		}
	default:
		send = externalServers().RoundTrip
	}
	return func() ([]jose.JSONWebKey, error) {
		ctx, cancel := context.WithTimeout(f.ctx, timeout)
		defer cancel()
		keys, err := download(ctx, p.URL, send)
		if err != nil {
			f.warn("cannot fetch a JWKS", "issuer", p.Issuer, "error", withoutURL(err))
		}
		return keys, err
	}, nil
}

// download follows no redirect, which could lead away from the verified server.
func download(
	ctx context.Context, url string, send func(*http.Request) (*http.Response, error),
) ([]jose.JSONWebKey, error) {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}

	request.Header.Set("Accept", "application/jwk-set+json, application/json")
	response, err := send(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("the server responded with status %d", response.StatusCode)
	}

	text, err := io.ReadAll(io.LimitReader(response.Body, credentials.MaxJWKS+1))
	if err != nil {
		return nil, err
	}

	keys, _, err := credentials.ParseJWKS(text)
	if err != nil {
		return nil, fmt.Errorf("the response %w", err)
	}
	return keys, nil
}
