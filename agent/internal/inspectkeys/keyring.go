// Package inspectkeys gets the keys that this node's policies need for TLS
// inspection, and holds them in memory for the proxy's feed. Without Kubernetes
// it also stores the Secrets.
package inspectkeys

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"errors"
	"log/slog"
	"reflect"
	"slices"
	"sync"
	"time"

	"causeway/internal/wait"
	"causeway/policy"
	"causeway/policy/inspection"
)

const (
	// refreshInterval is how long a renewed or deleted Secret takes to arrive.
	refreshInterval = 15 * time.Second
	// While a key is missing, attempts back off within these bounds.
	minBackoff, maxBackoff = 100 * time.Millisecond, 5 * time.Second
	requestTimeout         = 10 * time.Second
	// startWait is how long a new proxy waits for the first attempt.
	startWait = 3 * time.Second
)

// Keyring holds a node's keys. It is safe for concurrent use.
type Keyring struct {
	source inspection.Source
	log    *slog.Logger
	wake   chan struct{}

	mu sync.Mutex
	// needs is nil until the policies are known, and rules has all of its values.
	needs      map[policy.Ref][]*policy.Inspection
	rules      []*policy.Inspection
	needsSince time.Time // when needs was first set
	// response is the last response, or nil before the first.
	response *inspection.Response
	ca       *x509.Certificate
	key      []byte
	// failure is the error of the last attempt.
	failure error
	changed chan struct{}
}

// New returns a keeper. source is nil if TLS inspection is not enabled.
func New(source inspection.Source, log *slog.Logger) *Keyring {
	return &Keyring{source: source, log: log, wake: make(chan struct{}, 1), changed: make(chan struct{})}
}

// Need sets the rules that apply to this node's pods, by policy.
func (k *Keyring) Need(needs map[policy.Ref][]*policy.Inspection) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.needs == nil {
		k.needsSince = time.Now()
	} else if reflect.DeepEqual(needs, k.needs) {
		return
	}
	k.needs = needs
	k.rules = nil
	for _, ref := range sortedRefs(needs) {
		k.rules = append(k.rules, needs[ref]...)
	}
	if len(needs) == 0 {
		k.response = nil
		k.ca = nil
		k.key = nil
		k.failure = nil
	}
	k.notify()
	k.Refresh()
}

// Rules returns all rules that need keys.
func (k *Keyring) Rules() []*policy.Inspection {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.rules
}

// Refresh makes Run ask the source now.
func (k *Keyring) Refresh() {
	wait.Notify(k.wake)
}

// Changed returns a channel that is closed when Keys or Status may change.
func (k *Keyring) Changed() <-chan struct{} {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.changed
}

func (k *Keyring) notify() {
	close(k.changed)
	k.changed = make(chan struct{})
}

// Run keeps the keys current until ctx ends. It makes no request while no rule
// needs any.
func (k *Keyring) Run(ctx context.Context) {
	var next <-chan time.Time
	pauses := wait.NewBackoff(minBackoff, maxBackoff)
	for {
		select {
		case <-k.wake:
			pauses.Reset()
		case <-next:
		case <-ctx.Done():
			return
		}
		next = nil
		if len(k.Rules()) == 0 {
			continue
		}
		k.fetch(ctx)
		if s := k.Status(); s.Failure == "" && len(s.Waiting)+len(s.Problems) == 0 {
			next = time.After(refreshInterval)
			pauses.Reset()
		} else {
			next = time.After(pauses.NextBackOff())
		}
	}
}

func (k *Keyring) fetch(ctx context.Context) {
	var request inspection.Request
	k.mu.Lock()
	if k.ca != nil {
		request.Current = k.ca.Raw
	}
	if k.response != nil {
		request.Held = k.response.Held()
	}
	key := k.key
	k.mu.Unlock()
	response, newKey, err := k.request(ctx, request)
	var ca *x509.Certificate
	if err == nil && len(response.Certificate) > 0 {
		ca, err = x509.ParseCertificate(response.Certificate)
	}
	if !bytes.Equal(response.Certificate, request.Current) {
		key = newKey
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	if len(k.needs) == 0 || ctx.Err() != nil {
		return
	}
	if err != nil && k.failure == nil {
		k.log.Warn("cannot get the keys for TLS inspection; will retry", "error", err)
	}
	k.failure = err
	if err == nil {
		k.response = &response
		k.ca = ca
		k.key = key
	} else if errors.Is(err, inspection.ErrDisabled) {
		k.response = nil
		k.ca = nil
		k.key = nil
	}
	k.notify()
}

// request offers a new key, which is only used if the source issues a certificate.
func (k *Keyring) request(
	ctx context.Context, request inspection.Request,
) (_ inspection.Response, key []byte, err error) {
	if k.source == nil {
		return inspection.Response{}, nil, inspection.ErrDisabled
	}
	private, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return inspection.Response{}, nil, err
	}
	key, errPrivate := x509.MarshalPKCS8PrivateKey(private)
	request.PublicKey, err = x509.MarshalPKIXPublicKey(private.Public())
	if err := errors.Join(err, errPrivate); err != nil {
		return inspection.Response{}, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	response, err := k.source.Keys(ctx, request)
	return response, key, err
}

// Ready reports whether a new proxy may take over. It should not do so without
// keys that are about to arrive.
func (k *Keyring) Ready() bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return len(k.needs) == 0 || k.response != nil || time.Since(k.needsSince) > startWait
}

// Keys returns the proxy's keys, or nil while the policies are not known. Only
// the proxy's feed may call it.
func (k *Keyring) Keys() *inspection.Keys {
	k.mu.Lock()
	defer k.mu.Unlock()
	uses := inspection.Uses(k.rules)
	issues := len(inspection.Domains(k.rules)) > 0
	switch {
	case k.needs == nil:
		return nil
	case k.response == nil && errors.Is(k.failure, inspection.ErrDisabled):
		return &inspection.Keys{}
	case k.response == nil:
		return &inspection.Keys{Keep: uses, KeepIssuer: issues}
	}
	keys := new(inspection.Keys)
	for _, s := range k.response.Secrets {
		if slices.Contains(uses, s.Use) {
			keys.Secrets = append(keys.Secrets, s)
		}
	}
	if issues && k.ca != nil {
		keys.Issuer = &inspection.Issuer{Certificate: k.ca.Raw, Key: k.key, Chain: k.response.Chain}
	}
	return keys
}
