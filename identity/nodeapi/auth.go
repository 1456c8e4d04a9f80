package nodeapi

import (
	"context"
	"crypto/sha256"
	"errors"
	"maps"
	"net/netip"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const (
	// A node's burst covers a full node of pods that start at once.
	callsPerSecond, callBurst = 20, 300
	// These limit the TokenReviews that anonymous connections cause, for each
	// address and in total.
	reviewsPerSecond, reviewBurst        = 2, 16
	allReviewsPerSecond, allReviewsBurst = 100, 500
	// A node's address gets these even when the total is used up.
	reservedReviewsPerSecond, reservedReviewBurst = 0.2, 4
	reviewTimeout                                 = 4 * time.Second
	// maxEntries bounds each of the maps below.
	maxEntries = 16384
)

// auth authenticates and rate-limits calls.
type auth struct {
	review   Authenticator
	validFor time.Duration
	identify Identifier
	admitted func(node string) error

	nodes      limiters[string]
	sources    limiters[netip.Addr]
	allSources *rate.Limiter
	addresses  *nodeAddresses
	reserved   limiters[netip.Addr]

	mu       sync.Mutex
	reviewed map[[sha256.Size]byte]tokenReview
}

type tokenReview struct {
	node  string
	until time.Time
}

func newAuth(review Authenticator, validFor time.Duration) *auth {
	return &auth{
		review: review, validFor: validFor, reviewed: map[[sha256.Size]byte]tokenReview{},
		nodes:      limiters[string]{rate: callsPerSecond, burst: callBurst},
		sources:    limiters[netip.Addr]{rate: reviewsPerSecond, burst: reviewBurst},
		allSources: rate.NewLimiter(allReviewsPerSecond, allReviewsBurst),
		addresses:  newNodeAddresses(),
		reserved:   limiters[netip.Addr]{rate: reservedReviewsPerSecond, burst: reservedReviewBurst},
	}
}

var errRate = status.Error(codes.ResourceExhausted, "too many calls to the controller: retry later")

// admit returns the caller's node, or a gRPC status.
func (a *auth) admit(ctx context.Context) (string, error) {
	c := connOf(ctx)
	owner := c.owner()
	if owner != "" && !a.nodes.allow(owner) {
		return "", errRate
	}
	node, err := a.authenticate(ctx, func() bool { return owner != "" || a.allowReview(c.source) })
	switch {
	case err != nil:
		return "", err
	case !c.claim(node):
		return "", status.Errorf(codes.ResourceExhausted, "node %s has too many connections, or this one is another node's", node)
	case owner == "" && !a.nodes.allow(node):
		return "", errRate
	}
	return node, nil
}

// allowReview reports whether an anonymous connection may cause a review now.
func (a *auth) allowReview(source netip.Addr) bool {
	if !a.sources.allow(source) {
		return false
	}
	return a.allSources.Allow() || (a.addresses.has(source) && a.reserved.allow(source))
}

// authenticate returns the caller's node unless that is revoked.
func (a *auth) authenticate(ctx context.Context, mayReview func() bool) (node string, err error) {
	if a.identify != nil {
		node, err = a.byCredential(ctx, mayReview)
	} else {
		node, err = a.byToken(ctx, mayReview)
	}
	if err != nil || a.admitted == nil {
		return node, err
	}
	if err := a.admitted(node); err != nil {
		return "", reject(ctx, err)
	}
	return node, nil
}

// byCredential caches nothing, because a join token works only once.
func (a *auth) byCredential(ctx context.Context, mayReview func() bool) (string, error) {
	presented := Presented(ctx)
	if presented.Cert == nil && !mayReview() {
		return "", errRate
	}
	limited, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	node, err := a.identify(limited, presented)
	if err != nil {
		return "", reject(ctx, err)
	}
	return node, nil
}

// byToken asks mayReview before it reviews a token that is not cached.
func (a *auth) byToken(ctx context.Context, mayReview func() bool) (string, error) {
	token := Presented(ctx).Token
	if token == "" {
		connOf(ctx).closeSoon()
		return "", status.Error(codes.Unauthenticated, "the call has no bearer token")
	}
	key := sha256.Sum256([]byte(token))
	if node := a.cached(key); node != "" {
		return node, nil
	}
	if !mayReview() {
		return "", errRate
	}
	limited, cancel := context.WithTimeout(ctx, reviewTimeout)
	defer cancel()
	node, err := a.review(limited, token)
	switch {
	case ctx.Err() != nil:
		return "", status.FromContextError(ctx.Err()).Err()
	case err == nil && node != "":
		a.remember(key, node)
		return node, nil
	}
	return "", reject(ctx, err)
}

// reject ends the connection of a caller that could not be authenticated. This
// also moves an agent to another replica if this one has lost the API server.
func reject(ctx context.Context, err error) error {
	connOf(ctx).closeSoon()
	if errors.Is(err, ErrDenied) {
		return status.Error(codes.Unauthenticated, err.Error())
	}
	return status.Errorf(codes.Unavailable, "the controller cannot review the token: %v", err)
}

func (a *auth) cached(key [sha256.Size]byte) string {
	a.mu.Lock()
	defer a.mu.Unlock()
	if v := a.reviewed[key]; time.Now().Before(v.until) {
		return v.node
	}
	return ""
}

func (a *auth) remember(key [sha256.Size]byte, node string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if len(a.reviewed) >= maxEntries {
		clear(a.reviewed)
	}
	a.reviewed[key] = tokenReview{node, time.Now().Add(a.validFor)}
}

// limiters holds a token bucket per key.
type limiters[K comparable] struct {
	rate  rate.Limit
	burst int

	mu  sync.Mutex
	all map[K]*rate.Limiter
}

func (l *limiters[K]) allow(key K) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.all[key] == nil {
		if len(l.all) >= maxEntries {
			// A full bucket is the same as none.
			maps.DeleteFunc(l.all, func(_ K, b *rate.Limiter) bool { return b.Tokens() >= float64(l.burst) })
		}
		if l.all == nil || len(l.all) >= maxEntries {
			l.all = map[K]*rate.Limiter{}
		}
		l.all[key] = rate.NewLimiter(l.rate, l.burst)
	}
	return l.all[key].Allow()
}
