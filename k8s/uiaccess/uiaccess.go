// Package uiaccess decides who uses the shared UI and which namespaces they may
// read, by asking the Kubernetes API server. It fails closed.
//
// A user comes from a trusted proxy's headers (proxy.go), a token, or a ticket
// (ticket.go). Package ui applies the result; this package sees no data of the mesh.
//
// This package is not a stable API.
package uiaccess

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"golang.org/x/sync/semaphore"
	"golang.org/x/sync/singleflight"
	"golang.org/x/time/rate"
	authenticationv1 "k8s.io/api/authentication/v1"
	"k8s.io/apimachinery/pkg/util/cache"

	"causeway/observe/api"
	"causeway/observe/ui"
)

type user = authenticationv1.UserInfo

// reviewer is the API server.
type reviewer interface {
	// userOfToken and userOfTicket return errRejected for a bad credential.
	userOfToken(ctx context.Context, token string) (user, error)
	userOfTicket(ctx context.Context, ticket string) (user, error)
	// mayRead asks about all namespaces if namespace is empty.
	mayRead(ctx context.Context, u user, namespace string) (bool, error)
	namespaces(ctx context.Context) ([]string, error)
}

var errRejected = errors.New("the credential is invalid or has expired")

const (
	// cacheSize bounds each cache, which evicts its least recently used entry.
	cacheSize = 1024
	// credentialAge is how long a token's or ticket's review is used.
	credentialAge = 30 * time.Second
	// reviewTimeout is below the time that the UI has for a response.
	reviewTimeout = 15 * time.Second
	// Each address may present this many bad credentials.
	failuresPerSecond, failureBurst = 2, 20
)

// Access has the logins of a shared UI.
type Access struct {
	ctx    context.Context // of reviews, which requests share
	kube   reviewer
	proxy  *proxy
	log    *slog.Logger
	flight singleflight.Group
	// logins bounds the concurrent reviews of credentials.
	logins *semaphore.Weighted
	// users is keyed by a credential's hash, grants by a user's, failures by address.
	users, grants, failures *cache.LRUExpireCache
}

// New returns an Access that reviews until ctx ends.
func New(ctx context.Context, kube *Kubernetes, p Proxy, log *slog.Logger) (*Access, error) {
	return newAccess(ctx, kube, p, log)
}

func newAccess(ctx context.Context, kube reviewer, p Proxy, log *slog.Logger) (*Access, error) {
	proxy, err := newProxy(p, log)
	return &Access{
		ctx: ctx, kube: kube, proxy: proxy, log: log, logins: semaphore.NewWeighted(16),
		users: cache.NewLRUExpireCache(cacheSize), grants: cache.NewLRUExpireCache(cacheSize),
		failures: cache.NewLRUExpireCache(cacheSize),
	}, err
}

// Browser is the [ui.Login] of the pages. It accepts a trusted proxy's user, or else
// a token: as a bearer token, or as the password that a browser asks for.
func (a *Access) Browser(r *http.Request) (ui.Permission, error) {
	u, named, err := a.proxy.user(r)
	if err != nil {
		return nil, err
	}
	if named {
		return a.permission(u), nil
	}
	_, token, _ := r.BasicAuth()
	if scheme, bearer, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		token = bearer
	}
	token = strings.TrimSpace(token)
	if token == "" {
		return nil, ui.ErrLogin
	}
	permission, err := a.login(r, "token", token, a.kube.userOfToken)
	if errors.Is(err, errRejected) {
		err = fmt.Errorf("%w: %w", err, ui.ErrLogin)
	}
	return permission, err
}

// CLI is the [ui.Login] of "clustermesh observe". It accepts only tickets, because
// the API server's service proxy passes on any header that a user sends.
func (a *Access) CLI(r *http.Request) (ui.Permission, error) {
	permission, err := a.login(r, "ticket", r.Header.Get(ticketHeader), a.kube.userOfTicket)
	if errors.Is(err, errRejected) {
		err = api.Forbidden("%w: run the command again", err)
	}
	return permission, err
}

func (a *Access) login(
	r *http.Request, kind, credential string, review func(context.Context, string) (user, error),
) (ui.Permission, error) {
	key := sha256.Sum256([]byte(kind + " " + credential))
	if u, ok := a.users.Get(key); ok {
		return a.permission(u.(user)), nil
	}
	failures := a.failuresOf(r)
	if failures.Tokens() < 1 {
		return nil, api.Unavailable("too many failed logins from this address: retry later")
	}
	ctx, cancel := context.WithTimeout(r.Context(), reviewTimeout)
	defer cancel()
	if err := a.logins.Acquire(ctx, 1); err != nil {
		return nil, a.unavailable(err)
	}
	defer a.logins.Release(1)
	u, err := review(ctx, credential)
	switch {
	case errors.Is(err, errRejected):
		failures.Allow()
		return nil, errRejected
	case err != nil:
		return nil, a.unavailable(err)
	}
	a.users.Add(key, u, credentialAge)
	return a.permission(u), nil
}

func (a *Access) failuresOf(r *http.Request) *rate.Limiter {
	if limiter, ok := a.failures.Get(addressOf(r)); ok {
		return limiter.(*rate.Limiter)
	}
	limiter := rate.NewLimiter(failuresPerSecond, failureBurst)
	a.failures.Add(addressOf(r), limiter, time.Minute)
	return limiter
}

// addressOf returns the connection's source, which no header can change.
func addressOf(r *http.Request) netip.Addr {
	source, _ := netip.ParseAddrPort(r.RemoteAddr) // No proxy has the zero address.
	return source.Addr().Unmap().WithZone("")
}

// unavailable keeps the cause from the user, because it may name a namespace.
func (a *Access) unavailable(err error) error {
	if !errors.Is(err, context.Canceled) {
		a.log.Warn("cannot check a user's access", "error", err)
	}
	return api.Unavailable("cannot check your access with the Kubernetes API server: retry, or see the UI's log")
}
