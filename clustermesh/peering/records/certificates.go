package records

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"causeway/clustermesh/peering/internal/hostport"
	"causeway/identity/pki"
)

// NodeServerUser is the common name of the certificates for xDS and Hubble
// servers on nodes. It is not an etcd user.
const NodeServerUser = "node-server"

// PinnedCA returns the fingerprint of a peer's CA, or zero if that is unreadable.
func (p *Peer) PinnedCA() (f pki.Fingerprint) {
	if ca, err := pki.ParseCert([]byte(p.Authority)); err == nil {
		f = pki.FingerprintOf(ca)
	}
	return f
}

// OwnUser returns this cluster's user in the peer's etcd.
func (p *Peer) OwnUser() string { return userIn(p.Cert) }

func userIn(cert string) string {
	leaf, err := pki.ParseCert([]byte(cert))
	if err != nil {
		return ""
	}
	return leaf.Subject.CommonName
}

// KeepPrevious saves the current certificate before a renewal.
func (p *Peer) KeepPrevious(now time.Time) {
	if p.Previous == nil || pki.ReplacesPrevious([]byte(p.Cert), []byte(p.Previous.Cert), now) {
		p.Previous = &PreviousCert{p.Cert, p.Key}
	}
}

// RestorePrevious swaps the certificates if only the previous one is valid.
func (p *Peer) RestorePrevious(now time.Time) bool {
	old := p.Previous
	if old == nil || !pki.PrefersPrevious([]byte(p.Cert), pki.Pair{Cert: []byte(old.Cert), Key: []byte(old.Key)}, now) {
		return false
	}
	p.Cert, p.Key, p.Previous = old.Cert, old.Key, &PreviousCert{p.Cert, p.Key}
	return true
}

// Issued checks a certificate that the peer has signed for key.
func (p *Peer) Issued(cert, key []byte, cluster string, now time.Time) (pki.Pair, error) {
	authority, err := pki.ParseAuthorityCert([]byte(p.Authority))
	if err != nil {
		return pki.Pair{}, err
	}
	leaf, err := CheckSigned(cert, authority, cluster, now)
	if err != nil {
		return pki.Pair{}, err
	}
	pair := pki.Pair{Cert: pki.EncodeCert(leaf), Key: key}
	_, err = pair.TLS()
	return pair, err
}

// Renewed is like issued, but also requires the same user, because the peer's
// etcd knows only that one.
func (p *Peer) Renewed(cert, key []byte, cluster string, now time.Time) (pki.Pair, error) {
	got := userIn(string(cert))
	if of, _ := pki.ClusterOf(got); of == cluster && got != p.OwnUser() { // issued rejects other users
		return pki.Pair{}, fmt.Errorf("it is for user %s instead of %s", got, p.OwnUser())
	}
	return p.Issued(cert, key, cluster, now)
}

// CheckSigned parses a PEM certificate, and verifies that authority signed it
// as a client certificate for one of cluster's users.
func CheckSigned(cert []byte, authority *x509.Certificate, cluster string, now time.Time) (*x509.Certificate, error) {
	leaf, err := pki.ParseCert(cert)
	if err != nil {
		return nil, err
	}
	roots := x509.NewCertPool()
	roots.AddCert(authority)
	options := x509.VerifyOptions{
		Roots: roots, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	}
	if _, err := leaf.Verify(options); err != nil {
		return nil, fmt.Errorf("it is not signed by the accompanying CA: %w", err)
	}
	if of, ok := pki.ClusterOf(leaf.Subject.CommonName); !ok || of != cluster {
		return nil, fmt.Errorf("it is for %.80q, which is not a user of cluster %s", leaf.Subject.CommonName, cluster)
	}
	return leaf, nil
}

// VerifyStore checks the certificate of a peer's etcd on any path, in place of the
// usual check against the dialed address.
func (p *Peer) VerifyStore(state tls.ConnectionState, now time.Time) error {
	names := p.StoreNames
	if !p.Path.Indirect() && len(names) == 0 {
		for _, endpoint := range p.StoreEndpoints {
			names = append(names, hostport.Host(endpoint))
		}
	}
	return VerifyStoreChain([]byte(p.Authority), names, state.PeerCertificates, now)
}

func VerifyStoreChain(authority []byte, names []string, chain []*x509.Certificate, now time.Time) error {
	if len(chain) == 0 {
		return errors.New("the server presented no certificate")
	}
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now}
	options.Roots.AppendCertsFromPEM(authority)
	for _, cert := range chain[1:] {
		options.Intermediates.AddCert(cert)
	}
	leaf := chain[0]
	if _, err := leaf.Verify(options); err != nil {
		return err
	}
	// A node's certificate has its IP, which may also be an etcd member's.
	if leaf.Subject.CommonName == NodeServerUser ||
		!slices.ContainsFunc(names, func(name string) bool { return leaf.VerifyHostname(name) == nil }) {
		return x509.HostnameError{Certificate: leaf, Host: strings.Join(names, " or ")}
	}
	return nil
}
