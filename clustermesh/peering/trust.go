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

// serverName is what a cluster's agents call themselves on the API, in certificates that only its authority signs.
func serverName(cluster string) string { return "peering." + cluster + ".causeway" }

// servingValidity of the certificate that the API is served with. It is made by every agent for itself, in memory.
const servingValidity = 24 * time.Hour

// trust is this cluster's authority as the store has it, and what is made of it.
type trust struct {
	mu        sync.Mutex
	authority *pki.Authority
	serving   *tls.Config // made with the authority; nil if it has changed since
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
		return nil, errors.New("the local etcd has no CA: it is stored when etcd is initialized, see clustermesh kvstore --help")
	}
	if err != nil {
		return nil, fmt.Errorf("read the CA from the local etcd: %w", err)
	}
	return DecodeAuthority(entry.Value)
}

// watchAuthority keeps the authority as the store has it.
func (s *Service) watchAuthority(ctx context.Context) error {
	for batch := range s.Store.Watch(ctx, AuthorityKey) {
		for _, e := range batch.Events {
			if e.Key != AuthorityKey || e.Kind == kvstore.EventDelete {
				continue // who took it away has to bring another; until then the last one serves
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

// serverTLS returns what the API is served with now, for tls.Config.GetConfigForClient. The certificate is made anew when it is due or the authority is another.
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
	pair, err := t.authority.Issue(pki.Request{User: name, Server: true, Hosts: []string{name}, Validity: servingValidity}, s.Now())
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
	cert.Certificate = append(cert.Certificate[:1:1], t.authority.Cert.Raw) // the client has nothing but the authority's fingerprint
	own := x509.NewCertPool()
	own.AddCert(t.authority.Cert)
	t.serving = &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{cert}, NextProtos: []string{"h2"}, Time: s.Now,
		ClientAuth: tls.VerifyClientCertIfGiven, ClientCAs: own,
		// A resumed session would carry a certificate that has ended since.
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

// pinned is a cluster as it is known before anything is sent to it: by the fingerprint of its authority.
type pinned struct {
	cluster   string
	authority pki.Fingerprint
	by        string // what names the fingerprint: "token" or "record"
	// self, if set, is this cluster's CA, for a better error.
	self pki.Fingerprint
	// dial, if not nil, replaces a TCP connection.
	dial DialFunc
	// anyAuthority accepts every CA, for a caller that authenticates the server itself.
	anyAuthority bool
	// cert is this cluster's there; nil if it has none yet.
	cert *tls.Certificate
	// flows selects the server on the node itself, which has the flows.
	flows bool
	// isNode, if not nil, also accepts a node's self-signed certificate.
	isNode func(*x509.Certificate) error
	// prover, if not nil, signs a proof for the connection's calls.
	prover *tls.Certificate
}

// tls returns what a connection to an endpoint is made with. It fails before anything but a ClientHello is sent if the server is somebody else.
func (p pinned) tls(endpoint string, now func() time.Time) *tls.Config {
	config := &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: serverName(p.cluster), NextProtos: []string{"h2"}, Time: now,
		// There is no system-wide authority to ask: VerifyConnection does it, by the fingerprint.
		InsecureSkipVerify: true,
		VerifyConnection:   func(state tls.ConnectionState) error { return p.verify(endpoint, state.PeerCertificates, now()) },
	}
	if p.flows {
		config.ServerName = flowServerName(p.cluster)
	}
	if p.cert != nil {
		// Certificates would be left out silently if the server has another authority, which it tells us better itself.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return p.cert, nil }
	}
	return config
}

// errOther says that a server's authority is not the one that was named.
var errOther = errors.New("CA mismatch")

// errOwnNode says that an address of another cluster is also one of this cluster.
var errOwnNode = errors.New("a node of this cluster")

func (p pinned) verify(endpoint string, chain []*x509.Certificate, now time.Time) error {
	if p.isNode != nil && len(chain) == 1 {
		return p.isNode(chain[0])
	}
	if len(chain) < 2 {
		return fmt.Errorf("%s did not present a certificate chain with a CA: another server is listening there; nothing was sent", endpoint)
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
		return fmt.Errorf("the server at %s is not cluster %s: its certificate is for %.100q", endpoint, p.cluster, chain[0].DNSNames)
	}
	if _, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, DNSName: serverName(p.cluster), CurrentTime: now}); err != nil {
		return fmt.Errorf("the certificate at %s is signed by cluster %s but is invalid: %w", endpoint, p.cluster, err)
	}
	return nil
}

// pinOf is how a peer is known by its record.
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

// checkSigned refuses a certificate (PEM) that an authority has not signed for a client, for a user of this cluster there, and returns it.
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
