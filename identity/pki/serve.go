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

// A Signer has a server's CSR signed elsewhere. It returns the certificate and
// the CA's, as PEM.
type Signer func(ctx context.Context, request []byte, hosts []string) (cert, ca []byte, err error)

// ServerTLS configures mTLS for a gRPC server that only some users of the
// cluster's CA may reach. Its own certificate is issued on demand and is kept
// only in memory.
type ServerTLS struct {
	Authority func(context.Context) (*Authority, error)
	// Sign, if not nil, replaces Authority, and chooses the common name.
	Sign Signer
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
	renew := s.issue
	if s.Sign != nil {
		renew = s.request
	}
	cert, issuer, err := renew(ctx)
	if err != nil {
		return nil, err
	}
	clients := x509.NewCertPool()
	clients.AddCert(issuer)
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{*cert}, NextProtos: []string{"h2"}, Time: s.Now,
		ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: clients, VerifyConnection: s.checkClient,
		// A resumed session could carry a certificate that has expired since.
		SessionTicketsDisabled: true,
	}, nil
}

// issue returns the current certificate and its CA, and issues a new one if due.
func (s *ServerTLS) issue(ctx context.Context) (*tls.Certificate, *x509.Certificate, error) {
	authority, err := s.Authority(ctx)
	if err != nil {
		return nil, nil, err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cert == nil || !s.issuer.Equal(authority.Cert) || Due(s.cert.Leaf, s.Now()) {
		pair, err := authority.Issue(Request{User: s.User, Server: true, Hosts: s.Hosts}, s.Now())
		if err != nil {
			return nil, nil, err
		}
		cert, err := pair.TLS()
		if err != nil {
			return nil, nil, err
		}
		s.issuer = authority.Cert
		s.cert = &cert
	}
	return s.cert, s.issuer, nil
}

// request is like issue, but uses Sign. A certificate that is due for renewal
// stays in use while the signer is unavailable.
func (s *ServerTLS) request(ctx context.Context) (*tls.Certificate, *x509.Certificate, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cert == nil || Due(s.cert.Leaf, s.Now()) {
		if err := s.renewSigned(ctx); err != nil && (s.cert == nil || !ValidAt(s.cert.Leaf, s.Now())) {
			return nil, nil, err
		}
	}
	return s.cert, s.issuer, nil
}

func (s *ServerTLS) renewSigned(ctx context.Context) error {
	request, key, err := NewRequest()
	if err != nil {
		return err
	}
	signed, ca, err := s.Sign(ctx, request, s.Hosts)
	if err != nil {
		return err
	}
	cert, err := Pair{Cert: signed, Key: key}.TLS()
	if err != nil {
		return err
	}
	issuer, err := ParseCert(ca)
	if err == nil {
		s.issuer = issuer
		s.cert = &cert
	}
	return err
}

func (s *ServerTLS) checkClient(state tls.ConnectionState) error {
	if len(state.PeerCertificates) == 0 || !slices.Contains(s.Clients, state.PeerCertificates[0].Subject.CommonName) {
		return fmt.Errorf("the certificate is not for one of the users %v: create one with \"clustermesh certs issue\"",
			s.Clients)
	}
	return nil
}
