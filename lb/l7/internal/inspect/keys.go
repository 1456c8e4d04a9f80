// Package inspect holds the pods' proxy's keys, and applies the policy rules that
// terminate or originate TLS or change headers. It supplies TLS configurations
// and request plans, and does no I/O on connections.
package inspect

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"causeway/lb/routing/proxyrecord"
	"causeway/policy"
	"causeway/policy/inspection"
)

// keyWait is how long traffic waits for a key, which arrives after its rule.
const keyWait = 2 * time.Second

// Keys holds the Secrets and the CA that the agent has sent. It is safe for
// concurrent use.
type Keys struct {
	log     *slog.Logger
	current atomic.Pointer[keySet]
	// These rate limiters outlive the key sets.
	issueLimit, logLimit *rate.Limiter
}

// keySet is replaced with each update.
type keySet struct {
	secrets  map[policy.SecretUse]*secret
	issuer   *issuer
	replaced chan struct{}
	// missed maps a SecretUse or a domain to when it was first found missing.
	missed sync.Map
}

type secret struct {
	inspection.Secret
	pair *tls.Certificate
	pool *x509.CertPool
}

// NewKeys returns an empty set of keys.
func NewKeys(log *slog.Logger) *Keys {
	k := &Keys{
		log: log, issueLimit: rate.NewLimiter(issueRate, issueBurst),
		logLimit: rate.NewLimiter(10, 100),
	}
	k.current.Store(&keySet{replaced: make(chan struct{})})
	return k
}

// Apply replaces the keys. Unchanged ones keep their pointers, and so their
// connections and cached certificates. Calls must not overlap.
func (k *Keys) Apply(update *inspection.Keys) {
	old := k.current.Load()
	next := &keySet{secrets: map[policy.SecretUse]*secret{}, replaced: make(chan struct{})}
	for _, use := range update.Keep {
		if s := old.secrets[use]; s != nil {
			next.secrets[use] = s
		}
	}

	for _, s := range update.Secrets {
		if had := old.secrets[s.Use]; had != nil && reflect.DeepEqual(had.Secret, s) {
			next.secrets[s.Use] = had
		} else {
			next.secrets[s.Use] = parseSecret(s)
		}
	}

	switch in := update.Issuer; {
	case in == nil && update.KeepIssuer, in != nil && old.issuer.is(in):
		next.issuer = old.issuer
	case in != nil:
		var err error
		if next.issuer, err = newIssuer(in, k.issueLimit); err != nil {
			k.log.Error("the agent has sent an invalid inspection CA", "error", err)
		}
	}
	k.current.Store(next)
	close(old.replaced)
}

func parseSecret(in inspection.Secret) *secret {
	s := &secret{Secret: in}
	if in.CA != "" {
		s.pool = x509.NewCertPool()
		s.pool.AppendCertsFromPEM([]byte(in.CA)) // An empty pool trusts nothing.
	}

	if in.Problem == "" && (in.Chain != "" || in.Use.Purpose == policy.ForTerminating) {
		pair, err := tls.X509KeyPair([]byte(in.Chain), []byte(in.Key))
		s.pair = &pair
		if err != nil {
			s.Problem = "its certificate and key are invalid"
		}
	}
	return s
}

// ErrUnavailable means that a rule's Secret or the node's CA cannot be used. Its
// text is the reason in flow records and responses.
var ErrUnavailable = errors.New("TLS key unavailable")

func (k *Keys) secret(use policy.SecretUse) (*secret, error) {
	switch s := k.current.Load().secrets[use]; {
	case s == nil:
		return nil, fmt.Errorf("%w: %s has not arrived", ErrUnavailable, use)
	case s.Problem != "":
		return nil, fmt.Errorf("%w: %s: %s", ErrUnavailable, use, s.Problem)
	case s.Expired(time.Now()):
		return nil, fmt.Errorf("%w: %s has %s", ErrUnavailable, use, proxyrecord.Expired)
	default:
		return s, nil
	}
}

// waitDeadline returns the deadline for waiting for the keys that rules need.
func (set *keySet) waitDeadline(rules []*policy.L7) (until time.Time) {
	miss := func(key any) {
		since, _ := set.missed.LoadOrStore(key, time.Now())
		if t := since.(time.Time).Add(keyWait); t.After(until) {
			until = t
		}
	}
	for _, l7 := range rules {
		rule := l7.Inspection
		if rule == nil {
			continue
		}
		for use := range rule.Secrets() {
			if set.secrets[use] == nil {
				miss(use)
			}
		}
		for _, domain := range inspection.Domains([]*policy.Inspection{rule}) {
			if set.issuer == nil || !inspection.Permits(set.issuer.ca, domain) {
				miss(domain)
			}
		}
	}
	return until
}

// await waits briefly for keys that rules need and the agent has not sent.
func (k *Keys) await(ctx context.Context, rules []*policy.L7) {
	ctx, cancel := context.WithTimeout(ctx, keyWait)
	defer cancel()
	for ctx.Err() == nil {
		set := k.current.Load()
		left := time.Until(set.waitDeadline(rules))
		if left <= 0 {
			return
		}
		select {
		case <-set.replaced:
		case <-time.After(left):
		case <-ctx.Done():
		}
	}
}

// Warn logs an event that traffic has caused, subject to a rate limit.
func (k *Keys) Warn(message string, args ...any) {
	if k.logLimit.Allow() {
		k.log.Warn(message, args...)
	}
}
