package peering

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"sync"
	"time"

	"causeway/identity/pki"
	"causeway/kvstore"
)

// serverName returns the name in a cluster's peering API certificates, which
// only its CA signs.
func serverName(cluster string) string { return "peering." + cluster + ".causeway" }

// servingValidity is the lifetime of the API's server certificate. Each agent
// issues its own and keeps it in memory.
const servingValidity = 24 * time.Hour

// trust holds this cluster's CA, as stored in etcd, and the server TLS
// configuration derived from it.
type trust struct {
	mu        sync.Mutex
	authority *pki.Authority
	serving   *tls.Config // nil after the CA has changed
	leaf      *x509.Certificate
}

// Authority returns this cluster's CA, loading it from the local etcd if
// necessary. On a node with its own credentials it returns [ErrNoCAKey].
func (s *Service) Authority(ctx context.Context) (*pki.Authority, error) {
	if s.delegates() {
		return nil, ErrNoCAKey
	}
	s.trust.mu.Lock()
	authority := s.trust.authority
	s.trust.mu.Unlock()
	if authority != nil {
		return authority, nil
	}
	entry, err := s.Store.Get(ctx, AuthorityKey)
	if errors.Is(err, kvstore.ErrNotFound) {
		return nil, errors.New(
			"the local etcd has no CA: it is stored when etcd is initialized, see clustermesh kvstore --help")
	}
	if err != nil {
		return nil, fmt.Errorf("read the CA from the local etcd: %w", err)
	}
	return DecodeAuthority(entry.Value)
}

// watchAuthority keeps the cached CA in sync with etcd.
func (s *Service) watchAuthority(ctx context.Context) error {
	for batch := range s.Store.Watch(ctx, AuthorityKey) {
		for _, e := range batch.Events {
			if e.Key != AuthorityKey || e.Kind == kvstore.EventDelete {
				continue // keep the last CA until a replacement is stored
			}
			authority, err := DecodeAuthority(e.Value)
			if err != nil {
				s.Log.Error("cannot read the CA in the local etcd; using the previous one", "error", err)
				continue
			}
			s.trust.mu.Lock()
			s.trust.authority, s.trust.serving = authority, nil
			s.trust.mu.Unlock()
		}
	}
	return nil
}

// serverTLS returns the API's current TLS configuration, for
// tls.Config.GetConfigForClient. The certificate is reissued when it is due or
// the CA has changed.
func (s *Service) serverTLS(*tls.ClientHelloInfo) (*tls.Config, error) {
	t := &s.trust
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.authority == nil {
		return nil, errors.New("no server certificate yet: the local etcd has not synced")
	}
	if t.serving != nil && !pki.Due(t.leaf, s.Now()) {
		return t.serving, nil
	}
	name := serverName(s.Self.Cluster)
	pair, err := t.authority.Issue(pki.Request{
		User: name, Server: true, Hosts: []string{name}, Validity: servingValidity,
	}, s.Now())
	if err != nil {
		return nil, fmt.Errorf("issue the peering API's server certificate: %w", err)
	}
	cert, err := pair.TLS()
	if err != nil {
		return nil, err
	}
	if t.leaf, err = pki.ParseCert(pair.Cert); err != nil {
		return nil, err
	}
	cert.Certificate = append(cert.Certificate[:1:1], t.authority.Cert.Raw) // the client has only the CA's fingerprint
	own := x509.NewCertPool()
	own.AddCert(t.authority.Cert)
	t.serving = &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2"}, Time: s.Now,
		ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: own,
		// A resumed session could carry a certificate that has since expired.
		SessionTicketsDisabled: true,
	}
	return t.serving, nil
}

// ServingCert returns this node's peering API server certificate, or nil if
// none has been needed yet.
func (s *Service) ServingCert() *x509.Certificate {
	s.trust.mu.Lock()
	defer s.trust.mu.Unlock()
	return s.trust.leaf
}

// pinned identifies a cluster by the fingerprint of its CA, so that it is
// authenticated before any request is sent.
type pinned struct {
	cluster   string
	authority pki.Fingerprint
	by        string // source of the fingerprint, such as "token" or "record"
	// self, if set, is this cluster's CA, for a better error.
	self pki.Fingerprint
	// dial, if not nil, replaces a TCP connection.
	dial DialFunc
	// anyAuthority accepts every CA, for a caller that authenticates the server itself.
	anyAuthority bool
	// cert is this cluster's client certificate for the server, or nil if it
	// has none yet.
	cert *tls.Certificate
	// flows selects the node server, which serves flows.
	flows bool
	// isNode, if not nil, also accepts a node's self-signed certificate.
	isNode func(*x509.Certificate) error
	// prover, if not nil, signs a proof for the connection's calls.
	prover *tls.Certificate
}

// tls returns the client configuration for an endpoint. If the server is not
// the pinned cluster, the handshake fails with only the ClientHello sent.
func (p pinned) tls(endpoint string, now func() time.Time) *tls.Config {
	config := &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: serverName(p.cluster), NextProtos: []string{"h2"}, Time: now,
		// The system roots do not apply. VerifyConnection checks the CA's
		// fingerprint instead.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			return p.verify(endpoint, state.PeerCertificates, now())
		},
	}
	if p.flows {
		config.ServerName = flowServerName(p.cluster)
	}
	if p.cert != nil {
		// Config.Certificates would be silently omitted if the server asks for
		// another CA. Sending it anyway yields a clearer error.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return p.cert, nil }
	}
	return config
}

// errOther means that a server's CA is not the pinned one.
var errOther = errors.New("CA mismatch")

// errOwnNode means that another cluster's address leads to a node of this
// cluster.
var errOwnNode = errors.New("a node of this cluster")

func (p pinned) verify(endpoint string, chain []*x509.Certificate, now time.Time) error {
	if p.isNode != nil && len(chain) == 1 {
		return p.isNode(chain[0])
	}
	if len(chain) < 2 {
		return fmt.Errorf(
			"%s did not present a certificate chain with a CA: another server is listening there; nothing was sent",
			endpoint)
	}
	authority := chain[len(chain)-1]
	if pki.FingerprintOf(authority) == p.self {
		return fmt.Errorf("%s is %w, not of cluster %s", endpoint, errOwnNode, p.cluster)
	}
	if got := pki.FingerprintOf(authority); got != p.authority && !p.anyAuthority {
		return fmt.Errorf("%w: the CA at %s has fingerprint %s, but the %s specifies %s: the connection is intercepted, or cluster %s has a new CA; nothing was sent",
			errOther, endpoint, got, p.by, p.authority, p.cluster)
	}
	roots := x509.NewCertPool()
	roots.AddCert(authority)
	if p.anyAuthority && chain[0].VerifyHostname(serverName(p.cluster)) != nil {
		return fmt.Errorf("the server at %s is not cluster %s: its certificate is for %.100q",
			endpoint, p.cluster, chain[0].DNSNames)
	}
	if _, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, DNSName: serverName(p.cluster), CurrentTime: now}); err != nil {
		return fmt.Errorf("the certificate at %s is signed by cluster %s but is invalid: %w", endpoint, p.cluster, err)
	}
	return nil
}

// pinOf returns the pin and client certificate from a peer's record.
func pinOf(p Peer) (pinned, error) {
	authority, err := pki.ParseCert([]byte(p.Authority))
	if err != nil {
		return pinned{}, fmt.Errorf("CA of peer %s: %w", p.Name(), err)
	}
	cert, err := pki.Pair{Cert: []byte(p.Cert), Key: []byte(p.Key)}.TLS()
	if err != nil {
		return pinned{}, fmt.Errorf("certificate for peer %s: %w", p.Name(), err)
	}
	return pinned{cluster: p.Name(), authority: pki.FingerprintOf(authority), by: "record", cert: &cert}, nil
}

// checkSigned parses a PEM certificate, and verifies that authority signed it
// as a client certificate for one of cluster's users.
func checkSigned(cert []byte, authority *x509.Certificate, cluster string, now time.Time) (*x509.Certificate, error) {
	leaf, err := pki.ParseCert(cert)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(authority)
	if _, err := leaf.Verify(x509.VerifyOptions{Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}); err != nil {
		return nil, fmt.Errorf("it is not signed by the accompanying CA: %w", err)
	}
	if of, ok := pki.ClusterOf(leaf.Subject.CommonName); !ok || of != cluster {
		return nil, fmt.Errorf("it is for %.80q, which is not a user of cluster %s", leaf.Subject.CommonName, cluster)
	}
	return leaf, nil
}
