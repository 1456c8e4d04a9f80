package pki

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
	"sync"
	"time"
)

// authorityTimeout bounds a handshake's wait for the CA, which may be in etcd.
const authorityTimeout = 5 * time.Second

// ServerTLS configures mTLS for a gRPC server that only some users of the
// cluster's CA may reach. Its own certificate is issued on demand and is kept
// only in memory.
type ServerTLS struct {
	Authority func(context.Context) (*Authority, error)
	// User and Hosts are the server certificate's common name and SANs.
	User  string
	Hosts []string
	// Clients are the users that may connect. The CA also signs for peers.
	Clients []string
	Now     func() time.Time

	mu     sync.Mutex
	issuer *x509.Certificate
	cert   *tls.Certificate
}

// Config returns the configuration for one connection.
func (s *ServerTLS) Config(ctx context.Context) (*tls.Config, error) {
	ctx, cancel := context.WithTimeout(ctx, authorityTimeout)
	defer cancel()
	authority, err := s.Authority(ctx)
	if err != nil {
		return nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cert == nil || !s.issuer.Equal(authority.Cert) || Due(s.cert.Leaf, s.Now()) {
		pair, err := authority.Issue(Request{User: s.User, Server: true, Hosts: s.Hosts}, s.Now())
		if err != nil {
			return nil, err
		}
		cert, err := pair.TLS()
		if err != nil {
			return nil, err
		}
		s.issuer, s.cert = authority.Cert, &cert
	}
	clients := x509.NewCertPool()
	clients.AddCert(authority.Cert)
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{*s.cert}, NextProtos: []string{"h2"}, Time: s.Now,
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: clients, VerifyConnection: s.checkClient,
		// A resumed session could carry a certificate that has expired since.
		SessionTicketsDisabled: true,
	}, nil
}

func (s *ServerTLS) checkClient(state tls.ConnectionState) error {
	if len(state.PeerCertificates) == 0 || !slices.Contains(s.Clients, state.PeerCertificates[0].Subject.CommonName) {
		return fmt.Errorf("the certificate is not for one of the users %v: create one with \"clustermesh certs issue\"", s.Clients)
	}
	return nil
}
