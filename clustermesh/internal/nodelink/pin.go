package nodelink

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"

	"causeway/identity/pki"
)

// Pin identifies a cluster by the fingerprint of its CA, so that it is
// authenticated before any request is sent.
type Pin struct {
	Cluster string
	CA      pki.Fingerprint
	Source  string // of the fingerprint, such as "token" or "record"
	// OwnCA, if set, is this cluster's CA, which is rejected with a clearer error.
	OwnCA pki.Fingerprint
	// AnyCA accepts every CA, for a caller that authenticates the server itself.
	AnyCA bool
	// Cert is this cluster's client certificate for the server, or nil if it
	// has none yet.
	Cert *tls.Certificate
	// NodeServer selects the node server instead of the peering API.
	NodeServer bool
	// VerifyNode, if not nil, also accepts a node's self-signed certificate.
	VerifyNode func(*x509.Certificate) error
	// ProofCert, if not nil, signs a proof for the connection's calls.
	ProofCert *tls.Certificate
}

// TLS returns the client configuration for an endpoint. If the server is not
// the pinned cluster, the handshake fails with only the ClientHello sent.
func (p Pin) TLS(endpoint string, now func() time.Time) *tls.Config {
	config := &tls.Config{
		// Without a list, Go also makes a P-384 key for each handshake, which no agent needs.
		// That is a quarter of the client's work, and one status can connect to 1,000 nodes.
		CurvePreferences: []tls.CurveID{tls.X25519MLKEM768, tls.X25519, tls.CurveP256, tls.CurveP384},
		MinVersion:       tls.VersionTLS13, ServerName: ServerName(p.Cluster), NextProtos: []string{"h2"}, Time: now,
		// The system roots do not apply. VerifyConnection checks the CA's
		// fingerprint instead.
		InsecureSkipVerify: true,
		VerifyConnection: func(state tls.ConnectionState) error {
			return p.verify(endpoint, state.PeerCertificates, now())
		},
	}
	if p.NodeServer {
		config.ServerName = nodeServerName(p.Cluster)
	}
	if p.Cert != nil {
		// Config.Certificates would be silently omitted if the server asks for
		// another CA. Sending it anyway yields a clearer error.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return p.Cert, nil }
	}
	return config
}

// ErrOtherCA means that a server's CA is not the pinned one.
var ErrOtherCA = errors.New("CA mismatch")

// ErrOwnNode means that another cluster's address leads to a node of this
// cluster.
var ErrOwnNode = errors.New("a node of this cluster")

func (p Pin) verify(endpoint string, chain []*x509.Certificate, now time.Time) error {
	if p.VerifyNode != nil && len(chain) == 1 {
		return p.VerifyNode(chain[0])
	}
	if len(chain) < 2 {
		return fmt.Errorf(
			"%s did not present a certificate chain with a CA: another server is listening there; nothing was sent",
			endpoint)
	}
	authority := chain[len(chain)-1]
	if pki.FingerprintOf(authority) == p.OwnCA {
		return fmt.Errorf("%s is %w, not of cluster %s", endpoint, ErrOwnNode, p.Cluster)
	}
	if got := pki.FingerprintOf(authority); got != p.CA && !p.AnyCA {
		return fmt.Errorf("%w: the CA at %s has fingerprint %s, but the %s specifies %s: "+
			"another cluster has that address, the connection is intercepted, or cluster %s has a new CA; nothing was sent",
			ErrOtherCA, endpoint, got, p.Source, p.CA, p.Cluster)
	}
	roots := x509.NewCertPool()
	roots.AddCert(authority)
	if p.AnyCA && chain[0].VerifyHostname(ServerName(p.Cluster)) != nil {
		return fmt.Errorf("the server at %s is not cluster %s: its certificate is for %.100q",
			endpoint, p.Cluster, chain[0].DNSNames)
	}
	options := x509.VerifyOptions{Roots: roots, DNSName: ServerName(p.Cluster), CurrentTime: now}
	if _, err := chain[0].Verify(options); err != nil {
		return fmt.Errorf("the certificate at %s is signed by cluster %s but is invalid: %w", endpoint, p.Cluster, err)
	}
	return nil
}
