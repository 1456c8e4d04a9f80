package workloads

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"
	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"

	"causeway/identity/spiffe/svid"
)

const (
	maxTokensPerPod = 32
	// Limits on the tokens that are signed; cached ones are free. Together with the
	// X.509 SVIDs, a node stays below the node API's limit.
	podTokensPerSecond, podTokenBurst   = 1, maxTokensPerPod
	nodeTokensPerSecond, nodeTokenBurst = 8, 80
	// refreshWait is how long a caller waits for a new token if the old one is valid.
	refreshWait = 2 * time.Second
)

var errTooManyTokens = errors.New("too many JWT-SVIDs were requested: use fewer distinct audiences")

// token is a JWT-SVID. It is immutable.
type token struct {
	text, id, keyID  string
	fetched, expires time.Time
}

// fresh reports whether more than half of its lifetime remains.
func (t *token) fresh(now time.Time) bool {
	return !now.Before(t.fetched) && now.Sub(t.fetched) < t.expires.Sub(now)
}

// podTokens holds a pod's JWT-SVIDs. They are never written to disk.
type podTokens struct {
	signings, validations *rate.Limiter
	calls                 singleflight.Group
	// cache is keyed by the set of audiences, and guarded by Server.mu.
	cache map[string]*token
}

// tokenIssuer obtains and caches JWT-SVIDs.
type tokenIssuer struct {
	cfg      *Config
	mu       *monitor
	trust    *trustStore
	limiter  *rate.Limiter
	warnings rate.Sometimes

	issued, failed uint64
}

func (s *tokenIssuer) tokensOf(p *pod) *podTokens {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.tokens == nil {
		p.tokens = &podTokens{
			signings:    rate.NewLimiter(podTokensPerSecond, podTokenBurst),
			validations: rate.NewLimiter(validationsPerSecond, validationBurst), cache: map[string]*token{},
		}
	}
	return p.tokens
}

// token returns a pod's JWT-SVID. A cached one is replaced after half its
// lifetime, and is used until it expires if that fails.
func (s *tokenIssuer) token(ctx context.Context, p *pod, audiences []string) (*token, error) {
	if err := p.ctx.Err(); err != nil {
		return nil, err
	}
	audiences = slices.Compact(slices.Sorted(slices.Values(audiences)))
	tokens := s.tokensOf(p)
	key := fmt.Sprintf("%q", audiences)
	var patience <-chan time.Time
	if t := s.cachedToken(tokens, key); t != nil && t.fresh(time.Now()) {
		return t, nil
	} else if t != nil {
		patience = time.After(refreshWait)
	}
	call := tokens.calls.DoChan(key, func() (any, error) {
		t, err := s.signToken(p, tokens, audiences)
		s.recordToken(p, key, t, err)
		return t, err
	})
	for {
		select {
		case result := <-call:
			if result.Err == nil {
				return result.Val.(*token), nil
			}
			if t := s.cachedToken(tokens, key); t != nil {
				return t, nil
			}
			return nil, result.Err
		case <-patience:
			if t := s.cachedToken(tokens, key); t != nil {
				return t, nil
			}
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// cachedToken returns nil unless the token is unexpired, and its key and trust
// domain are still this cluster's.
func (s *tokenIssuer) cachedToken(tokens *podTokens, key string) *token {
	s.mu.Lock()
	defer s.mu.Unlock()
	t := tokens.cache[key]
	if t == nil || !time.Now().Before(t.expires) || s.trust.bundles[s.cfg.Cluster].JWTKeys[t.keyID] == nil ||
		!strings.HasPrefix(t.id, "spiffe://"+s.trust.domain+"/") {
		return nil
	}
	return t
}

func (s *tokenIssuer) signToken(p *pod, tokens *podTokens, audiences []string) (*token, error) {
	if !tokens.signings.Allow() {
		return nil, errTooManyTokens
	}
	ctx, cancel := context.WithTimeout(p.ctx, callTimeout)
	defer cancel()
	if err := s.limiter.Wait(ctx); err != nil {
		return nil, fmt.Errorf("on this pod's node, %w", errTooManyTokens)
	}
	text, err := s.cfg.Authority.SignJWT(ctx, p.Pod, audiences)
	if err != nil {
		return nil, err
	}
	t, err := s.parseToken(text, audiences)
	if err != nil { // The key may be newer than the last poll.
		s.trust.refreshTrust(ctx)
		t, err = s.parseToken(text, audiences)
	}
	if err != nil {
		return nil, fmt.Errorf("the issued token does not verify against this node's trust bundle: %w", err)
	}
	return t, nil
}

func (s *tokenIssuer) parseToken(text string, audiences []string) (*token, error) {
	verified, err := jwtsvid.ParseAndValidate(text, s.trust, audiences)
	if err != nil {
		return nil, err
	}
	signed, err := jwt.ParseSigned(text, []jose.SignatureAlgorithm{jose.RS256})
	if err != nil {
		return nil, err
	}
	return &token{
		text: text, id: verified.ID.String(), keyID: signed.Headers[0].KeyID,
		fetched: time.Now().Round(0), expires: verified.Expiry, // Tokens expire by the wall clock.
	}, nil
}

// recordToken stores the result of an attempt. A pod that is denied loses all of
// its tokens.
func (s *tokenIssuer) recordToken(p *pod, key string, t *token, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	tokens := p.tokens
	switch {
	case err == nil:
		s.issued++
		tokens.cache[key] = t
		if len(tokens.cache) > maxTokensPerPod {
			delete(tokens.cache, slices.MinFunc(slices.Collect(maps.Keys(tokens.cache)), func(a, b string) int {
				return tokens.cache[a].fetched.Compare(tokens.cache[b].fetched)
			}))
		}
		return
	case p.ctx.Err() != nil:
		return
	case errors.Is(err, svid.ErrDenied):
		clear(tokens.cache)
	}
	s.failed++
	s.warnings.Do(func() {
		s.cfg.Log.Warn("failed to get a JWT-SVID", "pod", p.Namespace+"/"+p.Name, "error", err)
	})
}
