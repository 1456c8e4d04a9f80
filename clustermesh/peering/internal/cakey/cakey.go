// Package cakey holds the keys of a process that has its cluster's CA key: an agent with
// shared credentials, or a CA holder.
package cakey

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/castore"
	"causeway/clustermesh/peering/internal/process"
	"causeway/identity/pki"
	"causeway/kvstore"
)

// servingValidity is the lifetime of the API's server certificate. Each agent
// issues its own and keeps it in memory.
const servingValidity = 24 * time.Hour

// Source caches the CA, and issues the peering API's certificate from it.
type Source struct {
	env *process.Env

	mu      sync.Mutex
	ca      *pki.Authority
	serving *tls.Config // nil after the CA has changed
	leaf    *x509.Certificate
}

// New returns a Source. If ca is nil, [Source.Watch] loads it from etcd.
func New(env *process.Env, ca *pki.Authority) *Source {
	return &Source{env: env, ca: ca}
}

// Authority reads the CA from the local etcd if it is not cached.
func (s *Source) Authority(ctx context.Context) (*pki.Authority, error) {
	s.mu.Lock()
	authority := s.ca
	s.mu.Unlock()
	if authority != nil {
		return authority, nil
	}
	entry, err := s.env.Store.Get(ctx, castore.Key)
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil, errors.New(
			"the local etcd has no CA: it is stored when etcd is initialized, see clustermesh kvstore --help")
	}
	if err != nil {
		return nil, fmt.Errorf("read the CA from the local etcd: %w", err)
	}
	return castore.Decode(entry.Value)
}

// Watch keeps the cached CA in sync with etcd.
func (s *Source) Watch(ctx context.Context) error {
	for batch := range s.env.Store.Watch(ctx, castore.Key) {
		for _, e := range batch.Events {
			if e.Key != castore.Key || e.Kind == kvstore.EventDelete {
				continue // keep the last CA until a replacement is stored
			}
			authority, err := castore.Decode(e.Value)
			if err != nil {
				s.env.Log.Error("cannot read the CA in the local etcd; using the previous one", "error", err)
				continue
			}
			s.mu.Lock()
			s.ca = authority
			s.serving = nil
			s.mu.Unlock()
		}
	}
	return nil
}

// ServerTLS returns the API's current TLS configuration, for
// tls.Config.GetConfigForClient. The certificate is reissued when it is due or
// the CA has changed.
func (s *Source) ServerTLS(*tls.ClientHelloInfo) (*tls.Config, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.ca == nil {
		return nil, errors.New("no server certificate yet: the local etcd has not synced")
	}
	if s.serving != nil && !pki.Due(s.leaf, s.env.Now()) {
		return s.serving, nil
	}
	name := nodelink.ServerName(s.env.Self.Cluster)
	pair, err := s.ca.Issue(pki.Request{
		User: name, Server: true, Hosts: []string{name}, Validity: servingValidity,
	}, s.env.Now())
	if err != nil {
		return nil, fmt.Errorf("issue the peering API's server certificate: %w", err)
	}
	cert, err := pair.TLS()
	if err != nil {
		return nil, err
	}
	if s.leaf, err = pki.ParseCert(pair.Cert); err != nil {
		return nil, err
	}
	cert.Certificate = append(cert.Certificate[:1:1], s.ca.Cert.Raw) // the client has only the CA's fingerprint
	own := x509.NewCertPool()
	own.AddCert(s.ca.Cert)
	s.serving = &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2"}, Time: s.env.Now,
		ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: own,
		// A resumed session could carry a certificate that has since expired.
		SessionTicketsDisabled: true,
	}
	return s.serving, nil
}

// ServingCert returns the API's certificate, or nil if none has been needed yet.
func (s *Source) ServingCert() *x509.Certificate {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leaf
}

// Credentials is [nodelink.Authenticator.Credentials].
func (s *Source) Credentials() (*x509.Certificate, *tls.Certificate, error) {
	serving, err := s.ServerTLS(nil)
	if err != nil {
		return nil, nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ca.Cert, &serving.Certificates[0], nil
}

// ProofCert returns the certificate that proves possession of the CA key, or nil.
func (s *Source) ProofCert() *tls.Certificate {
	serving, err := s.ServerTLS(nil)
	if err != nil {
		return nil
	}
	return &serving.Certificates[0]
}
