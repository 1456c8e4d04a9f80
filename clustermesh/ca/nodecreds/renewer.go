package nodecreds

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"causeway/identity/nodeapi"
	"causeway/identity/pki"
	"causeway/internal/atomicfile"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/observe/api"
)

// Files is the directory of a node's credential.
type Files string

// CA is the path of the CA certificate.
func (f Files) CA() string { return filepath.Join(string(f), "ca.crt") }

// Pair is the path of the certificate and its key. One file can be replaced
// atomically.
func (f Files) Pair() string { return filepath.Join(string(f), "node.pem") }

func (f Files) pair() (tls.Certificate, error) { return tls.LoadX509KeyPair(f.Pair(), f.Pair()) }

// Exist reports whether the node has a credential, even an expired one.
func (f Files) Exist() bool {
	_, err := f.pair()
	if err == nil {
		_, err = f.authority()
	}
	return err == nil
}

func (f Files) authority() (*x509.Certificate, error) { return readCA(f.CA()) }

func readCA(file string) (*x509.Certificate, error) {
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	return pki.ParseAuthorityCert(text)
}

// Issuer gets a node's certificate from the CA holder.
type Issuer interface {
	Issue(ctx context.Context, r Request) (Response, error)
}

// ErrChanged means that the node has a new etcd user or CA. Open connections keep
// the old ones, so the agent must restart.
var ErrChanged = errors.New("the node has new etcd credentials")

// Renewer gets, stores and renews a node's certificate.
type Renewer struct {
	Files         Files
	Cluster, Node string
	Claims        Claims
	Issuer        Issuer
	Now           func() time.Time
	Log           *slog.Logger

	renewing sync.Mutex
	// csr and key are kept until a request succeeds: a join token is valid for
	// only one CSR.
	csr, key []byte

	mu      sync.Mutex
	failure error
	changed bool
}

const (
	issueTimeout = 20 * time.Second
	firstPause   = 250 * time.Millisecond
	longestPause = 10 * time.Second
	checkEvery   = time.Second
)

// Obtain returns once the node has a credential. One from an earlier run will do.
func (k *Renewer) Obtain(ctx context.Context) error {
	pauses := wait.NewBackoff(firstPause, longestPause/4)
	for !k.Files.Exist() {
		if k.Renew(ctx) != nil && !wait.Sleep(ctx, pauses.NextBackOff()) {
			return ctx.Err()
		}
	}
	return nil
}

// Renew gets a new key and certificate.
func (k *Renewer) Renew(ctx context.Context) error {
	k.renewing.Lock()
	defer k.renewing.Unlock()
	changed, err := k.renew(ctx)
	k.mu.Lock()
	defer k.mu.Unlock()
	if err != nil && ctx.Err() == nil && !sameFailure(k.failure, err) {
		k.Log.Warn("failed to get this node's etcd certificate; will retry", "error", err)
	}
	k.failure = err
	k.changed = k.changed || changed
	return err
}

// sameFailure ignores the times in a report of clock skew.
func sameFailure(old, now error) bool {
	return old != nil && (old.Error() == now.Error() || (errors.Is(old, errClockSkew) && errors.Is(now, errClockSkew)))
}

func (k *Renewer) renew(ctx context.Context) (changed bool, err error) {
	k.restorePrevious()
	if k.csr == nil {
		if k.csr, k.key, err = pki.NewRequest(); err != nil {
			return false, err
		}
	}
	request := Request{Cluster: k.Cluster, Node: k.Node, CSR: string(k.csr), Claims: k.Claims}
	old, oldErr := k.Files.pair()
	if oldErr == nil {
		request.Current = string(pki.EncodeCert(old.Leaf))
	}
	ctx, cancel := context.WithTimeout(ctx, issueTimeout)
	defer cancel()
	response, err := k.Issuer.Issue(ctx, request)
	if err != nil {
		return false, err
	}
	cert, err := pki.Pair{Cert: []byte(response.Cert), Key: k.key}.TLS()
	if err != nil {
		return false, err
	}
	oldCA, _ := os.ReadFile(k.Files.CA()) // It is missing at first.
	changed = oldErr == nil &&
		(old.Leaf.Subject.CommonName != cert.Leaf.Subject.CommonName || !bytes.Equal(oldCA, []byte(response.CA)))
	if now := k.Now(); oldErr == nil && !changed && pki.ValidAt(old.Leaf, now) && !pki.ValidAt(cert.Leaf, now) {
		return false, fmt.Errorf("%w: the new certificate is valid from %s to %s, but this node's clock reads %s: "+
			"synchronize the clocks, for example with NTP", errClockSkew, cert.Leaf.NotBefore.Format(time.RFC3339),
			cert.Leaf.NotAfter.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	if err := k.store(response); err != nil {
		return false, fmt.Errorf("store the node's credential: %w", err)
	}
	k.csr = nil
	k.key = nil
	k.Log.Info("got this node's etcd certificate", "user", cert.Leaf.Subject.CommonName, "expires", cert.Leaf.NotAfter)
	return changed, nil
}

var errClockSkew = errors.New("the clocks of this node and the CA holder differ")

// restorePrevious recovers from a renewal under a wrong clock. Without Kubernetes,
// only a valid certificate gets a new one.
func (k *Renewer) restorePrevious() {
	switch restored, err := pki.RestorePrevious(k.Files.Pair(), k.Files.Pair(), k.Now()); {
	case err != nil:
		k.Log.Warn("failed to restore this node's previous etcd certificate", "error", err)
	case restored:
		k.Log.Warn("this node's etcd certificate is not valid at the current time; using the previous one")
	}
}

func (k *Renewer) store(r Response) error {
	if err := atomicfile.MkdirAll(string(k.Files), 0o700); err != nil {
		return err
	}
	if err := atomicfile.Write(k.Files.CA(), []byte(r.CA), 0o644); err != nil {
		return err
	}
	if err := pki.KeepPrevious(k.Files.Pair(), k.Files.Pair(), k.Now()); err != nil {
		return err
	}
	return atomicfile.Write(k.Files.Pair(), slices.Concat([]byte(r.Cert), k.key), 0o600)
}

// Run renews the certificate until ctx ends, or returns [ErrChanged]. It renews at
// the start, since the node's claims may have changed, and whenever etcd is
// unusable, since that may have lost the user or have a new CA.
func (k *Renewer) Run(ctx context.Context, store kvstore.Store) error {
	var retryAt, lostSince time.Time
	pauses := wait.NewBackoff(2*firstPause, longestPause)
	for started := false; ; {
		status := store.Status()
		if status.Connected || lostSince.IsZero() {
			lostSince = time.Now()
		}
		lost := time.Since(lostSince) > longestPause/2
		switch needed := !started || k.lastFailure() != nil || status.Denied || lost || k.due(); {
		case !needed:
			pauses.Reset()
		case time.Now().After(retryAt):
			started = true
			_ = k.Renew(ctx) // lastFailure has the error
			pause := pauses.NextBackOff()
			retryAt = time.Now().Add(pause/2 + rand.N(pause/2))
		}
		k.mu.Lock()
		changed := k.changed
		k.mu.Unlock()
		if changed {
			return ErrChanged
		}
		if !wait.Sleep(ctx, checkEvery) {
			return nil
		}
	}
}

func (k *Renewer) due() bool {
	cert := k.leaf()
	return cert == nil || pki.Due(cert, k.Now())
}

// leaf returns the certificate without the cost of loading its key, or nil.
func (k *Renewer) leaf() *x509.Certificate {
	text, _ := os.ReadFile(k.Files.Pair())
	cert, _ := pki.ParseCert(text)
	return cert
}

func (k *Renewer) lastFailure() error {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.failure
}

// Problems reports a rejection, a wrong clock, or a failure to renew a certificate
// that is due. An unreachable CA holder is otherwise harmless.
func (k *Renewer) Problems() problem.List {
	failure := k.lastFailure()
	if failure == nil || (!errors.Is(failure, nodeapi.ErrDenied) && !errors.Is(failure, errClockSkew) && !k.due()) {
		return nil
	}

	p := problem.New(problem.Certificate, "cannot get or renew this node's etcd client certificate: %v", failure)
	if _, machine := k.Issuer.(Machine); machine {
		if cert := k.leaf(); cert != nil && k.Now().After(cert.NotAfter) {
			p = p.Advise("it has expired, so join again with a token from clustermesh node token %s", k.Node)
		}
	}
	return problem.List{p}
}

// MarkMigrated tells the CA holder that a node uses its own credential.
func MarkMigrated(ctx context.Context, store kvstore.Store, node string) error {
	return store.Put(ctx, migratedPrefix+node, []byte("{}"), kvstore.Leased)
}

// WatchMode calls changed with a cluster's mode until ctx ends or it fails.
func WatchMode(ctx context.Context, store kvstore.Store, changed func(mode string) error) error {
	mode := api.CredentialsShared
	for batch := range store.Watch(ctx, ModeKey) {
		for _, e := range batch.Events {
			mode = string(e.Value)
			if e.Kind == kvstore.EventDelete {
				mode = api.CredentialsShared
			}
		}
		if err := changed(mode); err != nil {
			return err
		}
	}
	return nil
}
