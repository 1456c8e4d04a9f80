package nodecreds

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"slices"
	"time"

	"causeway/clustermesh/servicestate"
	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/etcd"
	"causeway/lb/globaldns"
	"causeway/lb/routing/served"
	"causeway/observe/api"
)

const (
	roleName = "node"
	private  = kvstore.PrivatePrefix
	// These keys belong to package peering.
	authorityKey = private + "ca"
	newStoreKey  = private + "new-store"
)

// role returns the etcd role of all nodes. It alone decides what they read;
// [Rules] narrow what they write.
func role(kubernetes bool) etcd.Role {
	r := etcd.Role{
		Name: roleName,
		Read: []string{ModeKey, private + "peers/", private + "holders/"},
		Write: []string{
			kvstore.Prefix, migratedPrefix, private + "gossip", private + "cluster-id", private + "policy/declared/", private + "policy/nodes/",
		},
	}
	r.Read = append(r.Read, private+"global-dns/")
	r.Write = append(r.Write, globaldns.PublisherKey)
	if kubernetes {
		r.Read = append(r.Read, private+"gateway/", RevokedPrefix)
		r.Write = append(r.Write, private+"exporter/", served.Prefix, servicestate.Prefix)
	} else {
		r.Write = append(r.Write, private+"gateway/", private+"policy/keys/", private+"workload-ca-rotation")
		r.Write = append(r.Write, globaldns.DeclarationsPrefix)
	}
	return r
}

// RootConfig returns the configuration of a long-lived connection to etcd as root.
func RootConfig(endpoints []string, authority *pki.Authority) etcd.Config {
	roots := x509.NewCertPool()
	roots.AddCert(authority.Cert)
	return etcd.Config{Endpoints: endpoints, TLS: &tls.Config{
		RootCAs: roots, MinVersion: tls.VersionTLS13,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			pair, err := authority.Issue(pki.Request{User: pki.UserRoot, Validity: 10 * time.Minute}, time.Now())
			if err != nil {
				return nil, err
			}
			cert, err := pair.TLS()
			return &cert, err
		},
	}}
}

// Mode returns a cluster's mode, one of the api.Credentials constants.
func Mode(ctx context.Context, store kvstore.Store) (string, error) {
	entry, err := store.Get(ctx, ModeKey)
	if errors.Is(err, kvstore.ErrNotFound) {
		return api.CredentialsShared, nil
	}
	return string(entry.Value), err
}

// Prepare initializes the embedded etcd for per-node credentials. If it holds the
// CA key, agents may be using shared credentials, and a migration starts. It is
// idempotent, and members may run it concurrently.
func Prepare(ctx context.Context, root etcd.Config, store kvstore.Store, kubernetes bool) error {
	err := administer(ctx, root, func(a *etcd.Access) error { return a.PrepareRole(ctx, role(kubernetes)) })
	if err != nil {
		return err
	}
	return untilSettled(func() error {
		ca, err := store.Get(ctx, authorityKey)
		if err != nil && !errors.Is(err, kvstore.ErrNotFound) {
			return err
		}
		if ca.Revision != 0 {
			return store.Txn(ctx, []kvstore.Condition{{Key: authorityKey, Revision: ca.Revision}}, []kvstore.Op{setMode(api.CredentialsMigrating)})
		}
		if mode, err := Mode(ctx, store); err != nil || mode != api.CredentialsShared {
			return err
		}
		// The shared user remains if the CA key was deleted to replace the CA.
		if err := administer(ctx, root, func(a *etcd.Access) error { return a.Revoke(ctx, pki.UserAgent) }); err != nil {
			return err
		}
		return store.Txn(ctx, []kvstore.Condition{{Key: authorityKey}, {Key: ModeKey}}, []kvstore.Op{setMode(api.CredentialsPerNode), put(newStoreKey, struct{}{})})
	})
}

func setMode(mode string) kvstore.Op {
	return kvstore.Op{Kind: kvstore.OpPut, Key: ModeKey, Value: []byte(mode)}
}

// administer runs f on a connection for managing users.
func administer(ctx context.Context, root etcd.Config, f func(*etcd.Access) error) error {
	root.Endpoints = slices.Clone(root.Endpoints)
	access, err := etcd.OpenAccess(ctx, root)
	if err != nil {
		return err
	}
	return errors.Join(f(access), access.Close())
}
