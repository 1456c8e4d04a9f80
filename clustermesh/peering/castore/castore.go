// Package castore keeps a cluster's CA in its etcd, and prepares a new etcd for it.
package castore

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/peerstore"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
)

// rootValidity is the lifetime of a root certificate, which is issued on demand
// and never stored.
const rootValidity = 10 * time.Minute

// storedAuthority is the value at AuthorityKey. Its fields are PEM.
type storedAuthority struct {
	Cert string `json:"cert"`
	Key  string `json:"key"`
}

// Encode returns the stored form of a CA, including its private key.
func Encode(a *pki.Authority) []byte {
	value, err := json.Marshal(storedAuthority{string(a.CertPEM()), string(a.KeyPEM())})
	if err != nil {
		panic(err) // two strings always marshal
	}
	return value
}

// Decode decodes a CA from its stored form.
func Decode(value []byte) (*pki.Authority, error) {
	var stored storedAuthority
	// JSON errors quote the input, which could leak part of the key.
	if json.Unmarshal(value, &stored) != nil {
		return nil, fmt.Errorf("%s: not a JSON object with a certificate and a key", Key)
	}
	a, err := pki.ParseAuthority([]byte(stored.Cert), []byte(stored.Key))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", Key, err)
	}
	return a, nil
}

// ErrOtherAuthority means that etcd already holds a different CA.
var ErrOtherAuthority = errors.New("etcd holds a different CA")

// Put writes the cluster's CA to its etcd, so that agents can issue
// certificates. It does nothing if the CA is already stored, and returns
// ErrOtherAuthority if a different one is.
func Put(ctx context.Context, store kvstore.Store, a *pki.Authority) error {
	stored, err := checkAuthority(ctx, store, a)
	if err != nil || stored {
		return err
	}
	err = store.Create(ctx, Key, Encode(a))
	if errors.Is(err, kvstore.ErrConflict) { // created concurrently
		_, err = checkAuthority(ctx, store, a)
	}
	return err
}

// checkAuthority reports whether etcd holds the CA. It returns
// ErrOtherAuthority if etcd holds a different one.
func checkAuthority(ctx context.Context, store kvstore.Store, a *pki.Authority) (stored bool, err error) {
	entry, err := store.Get(ctx, Key)
	switch {
	case errors.Is(err, kvstore.ErrNotFound):
		return false, nil
	case err != nil:
		return false, err
	}
	has, err := Decode(entry.Value)
	if err != nil {
		return false, fmt.Errorf("cannot read the CA in etcd: %w", err)
	}
	if has.Fingerprint() != a.Fingerprint() {
		return false, fmt.Errorf("%w: %.16s…, but the files have %.16s…. If etcd is correct, restore that CA's files. "+
			"If the files are correct, delete the key %s with etcdctl and a certificate for user %s, "+
			"then reconnect all peers",
			ErrOtherAuthority, has.Fingerprint(), a.Fingerprint(), Key, pki.UserRoot)
	}
	return true, nil
}

// RootConfig returns the configuration for connecting to a cluster's etcd as
// root, with a short-lived certificate issued by the cluster's CA.
func RootConfig(endpoints []string, a *pki.Authority, now time.Time) (etcd.Config, error) {
	pair, err := a.Issue(pki.Request{User: pki.UserRoot, Validity: rootValidity}, now)
	if err != nil {
		return etcd.Config{}, err
	}
	cert, err := pair.TLS()
	if err != nil {
		return etcd.Config{}, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(a.Cert)
	return etcd.Config{
		Endpoints: endpoints,
		TLS:       &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS12},
	}, nil
}

// PrepareStore initializes a cluster's etcd as root. It enables authentication,
// creates the agent user and stores the CA. It is idempotent, and does not
// modify an etcd that holds a different CA.
func PrepareStore(ctx context.Context, root etcd.Config, a *pki.Authority) (err error) {
	if err := a.Try(nodelink.ServerName("cluster"), time.Now()); err != nil {
		return err
	}
	// This comes first because it fails at once, with the reason, if etcd is
	// unreachable.
	access, err := etcd.OpenAccess(ctx, root)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, access.Close()) }()
	store, err := etcd.Dial(ctx, root)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()
	stored, err := checkAuthority(ctx, store, a)
	if err != nil {
		return err
	}
	// Until authentication is enabled, any client with a certificate could read
	// the key.
	if err := access.Prepare(ctx, pki.UserAgent); err != nil {
		return err
	}
	if !stored {
		if err := store.Put(ctx, peerstore.NewStoreKey, []byte("{}")); err != nil {
			return err
		}
	}
	return Put(ctx, store, a)
}

// Key has the cluster's CA, with its private key.
const Key = kvstore.PrivatePrefix + "ca"

// ErrNoCAKey means that an agent with node credentials was asked for something
// that needs the CA key.
var ErrNoCAKey = errors.New("this node has its own credentials and no CA key")
