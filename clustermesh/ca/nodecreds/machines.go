package nodecreds

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"causeway/identity"
	"causeway/identity/nodeapi"
	"causeway/identity/pki"
	"causeway/internal/atomicfile"
	"causeway/internal/validate"
	"causeway/kvstore"
	"causeway/observe/api"
	"causeway/policy"
)

// This file has the parts of the Service for clusters without Kubernetes.

const (
	// serverUser is the common name of the node API's certificate.
	serverUser = "node-api"
	// migratePrefix and a node name make the bearer token of a node that presents
	// the shared certificate.
	migratePrefix = "migrate:"
	// namespaceGroup and a namespace make an organization in a node's certificate.
	// The limit is kept there so that it survives a loss of etcd's data.
	namespaceGroup = "namespace:"
)

func serverName(cluster string) string { return "node-api." + cluster + ".causeway" }

// ServerTLS returns the TLS configuration of the node API without Kubernetes.
func (s *Service) ServerTLS() *tls.Config {
	clients := x509.NewCertPool()
	clients.AddCert(s.Authority.Cert)
	var mu sync.Mutex
	var current *tls.Certificate
	return &tls.Config{
		MinVersion: tls.VersionTLS13, SessionTicketsDisabled: true, ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: clients, Time: s.Now,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			mu.Lock()
			defer mu.Unlock()
			if current != nil && !pki.Due(current.Leaf, s.Now()) {
				return current, nil
			}
			pair, err := s.Authority.Issue(pki.Request{User: serverUser, Server: true, Hosts: []string{serverName(s.Cluster)}}, s.Now())
			if err != nil {
				return nil, err
			}
			// A joining machine knows only the CA's fingerprint.
			pair.Cert = append(pair.Cert, s.Authority.CertPEM()...)
			cert, err := pair.TLS()
			if err == nil {
				current = &cert
			}
			return current, err
		},
	}
}

// Addresses returns the IPs of the nodes that have credentials.
func (s *Service) Addresses(ctx context.Context) (all []netip.Addr, err error) {
	grants, err := readAll[Grant](ctx, s.Store, grantsPrefix)
	for _, g := range grants {
		all = append(all, g.Addresses...)
	}
	return all, err
}

// Identify is the [nodeapi.Identifier] without Kubernetes. A join token, or the
// shared certificate during a migration, is good only for getting a certificate.
func (s *Service) Identify(ctx context.Context, c nodeapi.Credential) (string, error) {
	switch {
	case c.Cert == nil && c.Method == issuePath:
		t, err := s.verifyToken(ctx, c.Token)
		if err != nil {
			return "", err
		}
		return t.Node, nil
	case c.Cert == nil:
		return "", denied("the call has no client certificate")
	case s.Now().After(c.Cert.NotAfter):
		return "", denied("the certificate has expired")
	case c.Cert.Subject.CommonName == pki.UserAgent && c.Method == issuePath:
		return s.identifyShared(ctx, c.Token)
	}
	node, ok := pki.NodeOf(c.Cert.Subject.CommonName)
	if !ok {
		return "", denied("the certificate is not a node's")
	}
	r, err := s.known(node)
	return node, cmp.Or(err, r.check(c.Cert.Subject.CommonName))
}

// identifyShared believes the caller's name: it can read the CA key anyway.
func (s *Service) identifyShared(ctx context.Context, token string) (string, error) {
	mode, err := Mode(ctx, s.Store)
	if err != nil {
		return "", err
	}
	node, ok := strings.CutPrefix(token, migratePrefix)
	if mode != api.CredentialsMigrating || !ok || validate.Name("node", node) != nil {
		return "", denied("the shared certificate is no longer valid: join with a token from clustermesh node token")
	}
	return node, nil
}

// fromCredential fills in an applicant from what Identify has accepted.
func (s *Service) fromCredential(ctx context.Context, a *applicant, c nodeapi.Credential, csr string) (err error) {
	switch {
	case c.Cert == nil:
		if a.token, err = s.verifyToken(ctx, c.Token); err != nil {
			return err
		}
		a.User = a.token.User
		a.namespaces = a.token.Namespaces
		a.Temporary = a.token.Temporary
		return a.token.usableFor(csr)
	case c.Cert.Subject.CommonName != pki.UserAgent:
		a.User, a.namespaces = c.Cert.Subject.CommonName, namespacesOf(c.Cert)
		a.Temporary = temporaryOf(c.Cert)
	}
	return nil
}

func groupsOf(namespaces []string) (groups []string) {
	for _, namespace := range namespaces {
		groups = append(groups, namespaceGroup+namespace)
	}
	return groups
}

func namespacesOf(cert *x509.Certificate) (all []string) {
	for _, group := range cert.Subject.Organization {
		if namespace, ok := strings.CutPrefix(group, namespaceGroup); ok {
			all = append(all, namespace)
		}
	}
	return all
}

// ServiceAccountOf implements svid.Accounts without Kubernetes, where a pod runs on
// the node that has published its address. The agent sends that address as the UID.
func (s *Service) ServiceAccountOf(ctx context.Context, node, namespace, name, uid string) (string, error) {
	cert := nodeapi.Presented(ctx).Cert
	if cert == nil {
		return "", denied("the call has no client certificate")
	}
	if allowed := namespacesOf(cert); len(allowed) > 0 && !slices.Contains(allowed, namespace) {
		return "", denied("node %s is limited to the namespaces %s", node, strings.Join(allowed, ", "))
	}
	// The node's configuration declares its processes, as the node does its pods.
	if account, ok := strings.CutPrefix(uid, nodeapi.ProcessUID); ok {
		if account == "" || name != "process-"+account {
			return "", denied("invalid name %.253q of a host process", name)
		}
		return account, nil
	}
	ip, err := netip.ParseAddr(uid)
	if err != nil {
		return "", denied("the request has no pod address")
	}
	a, err := s.published(ctx, node, ip)
	switch {
	case errors.Is(err, kvstore.ErrNotFound):
		return "", fmt.Errorf("the pod's address %s is not in etcd yet", ip)
	case err != nil:
		return "", err
	case a.Node != node:
		return "", denied("pod %.64s/%.253s does not run on node %s", namespace, name, node)
	case a.Endpoint != namespace+"/"+name:
		return "", fmt.Errorf("the address %s is still another pod's in etcd", ip)
	}
	entry, err := s.Store.Get(ctx, identity.IdentityKey(s.Cluster, a.Identity))
	if err != nil {
		return "", err
	}
	i, err := identity.DecodeIdentity(entry.Key, entry.Value)
	return cmp.Or(i.Labels[policy.ServiceAccountLabel], "default"), err
}

func (s *Service) published(ctx context.Context, node string, ip netip.Addr) (identity.Address, error) {
	decode := identity.DecodeAddress
	entry, err := s.Store.Get(ctx, identity.AddressKey(s.Cluster, ip))
	if errors.Is(err, kvstore.ErrNotFound) {
		decode = identity.DecodeClaim
		entry, err = s.Store.Get(ctx, identity.ClaimKey(s.Cluster, node, ip))
	}
	if err != nil {
		return identity.Address{}, err
	}
	return decode(entry.Key, entry.Value)
}

// DirMirror is a [Mirror] with one file per node.
type DirMirror string

const mirrorSuffix = ".json"

// Load implements [Mirror].
func (d DirMirror) Load(context.Context) (map[string]string, error) {
	files, err := os.ReadDir(string(d))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	all := map[string]string{}
	for _, file := range files {
		if node, ok := strings.CutSuffix(file.Name(), mirrorSuffix); ok {
			record, err := os.ReadFile(filepath.Join(string(d), file.Name()))
			if err != nil {
				return nil, err
			}
			all[node] = string(record)
		}
	}
	return all, nil
}

// Save implements [Mirror].
func (d DirMirror) Save(_ context.Context, node, record string) error {
	if err := atomicfile.MkdirAll(string(d), 0o700); err != nil {
		return err
	}
	return atomicfile.Write(filepath.Join(string(d), node+mirrorSuffix), []byte(record), 0o600)
}
