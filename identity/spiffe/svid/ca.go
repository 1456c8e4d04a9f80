package svid

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"causeway/identity/pki"
)

const (
	caValidity = 365 * 24 * time.Hour
	// backdate covers the clock skew that a mesh tolerates.
	backdate = time.Minute
	// maxCerts limits tls.crt and ca.crt, so that a bundle has room for rotations.
	maxCerts = 8
)

// KeyPair is a CA in PEM, as in a kubernetes.io/tls Secret.
type KeyPair struct {
	Chain string `json:"tls.crt"`
	Key   string `json:"tls.key"`
	Roots string `json:"ca.crt"`
}

// ca is a parsed KeyPair.
type ca struct {
	chain []*x509.Certificate // starting with the signing certificate
	key   crypto.Signer
	roots []*x509.Certificate
	// issuers is the chain and the roots above it, whose name constraints apply.
	issuers []*x509.Certificate
	// expires is when the first certificate of the chain expires.
	expires time.Time
	// starts is when the last one becomes valid.
	starts time.Time
}

// generateCA returns a self-signed CA.
func generateCA(domain spiffeid.TrustDomain, now time.Time) (KeyPair, error) {
	template := &x509.Certificate{
		// Some TLS libraries cannot tell roots with the same subject apart.
		Subject:   pkix.Name{Organization: []string{"Causeway"}, CommonName: "Workload CA", SerialNumber: rand.Text()},
		URIs:      []*url.URL{domain.ID().URL()},
		NotBefore: now.Add(-backdate), NotAfter: now.Add(caValidity),
		IsCA: true, BasicConstraintsValid: true, MaxPathLenZero: true, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	pair, err := pki.SelfSigned(template)
	return KeyPair{Chain: string(pair.Cert), Key: string(pair.Key), Roots: string(pair.Cert)}, err
}

// parse accepts PKCS #1, PKCS #8 and SEC 1 keys. Errors name the faulty item.
func (p KeyPair) parse() (c *ca, err error) {
	c = &ca{}
	if c.chain, err = parseCAs(p.Chain); err != nil {
		return nil, fmt.Errorf("tls.crt: %w", err)
	}
	if c.roots, err = parseCAs(p.Roots); err != nil {
		return nil, fmt.Errorf("ca.crt: %w", err)
	}
	pair, err := tls.X509KeyPair([]byte(p.Chain), []byte(p.Key))
	if err != nil {
		return nil, fmt.Errorf("tls.key: %w", err)
	}
	c.key = pair.PrivateKey.(crypto.Signer)
	c.expires = c.chain[0].NotAfter
	for _, cert := range c.chain {
		if cert.KeyUsage&x509.KeyUsageCertSign == 0 {
			return nil, fmt.Errorf("tls.crt: %q lacks the key usage \"cert sign\"", cert.Subject)
		}
		c.expires = earlier(c.expires, cert.NotAfter)
		if cert.NotBefore.After(c.starts) {
			c.starts = cert.NotBefore
		}
	}
	if len(c.roots) == 1 { // Among several, an expired one may be unused.
		c.expires = earlier(c.expires, c.roots[0].NotAfter)
	}
	c.issuers = withParents(c.chain, c.roots)
	return c, nil
}

// withParents returns chain and those candidates that it leads to.
func withParents(chain, candidates []*x509.Certificate) []*x509.Certificate {
	all := slices.Clone(chain)
	for i := 0; i < len(all); i++ {
		for _, parent := range candidates {
			if !containsCert(all, parent) && all[i].CheckSignatureFrom(parent) == nil {
				all = append(all, parent)
			}
		}
	}
	return all
}

func earlier(a, b time.Time) time.Time {
	if b.Before(a) {
		return b
	}
	return a
}

func parseCAs(text string) (certs []*x509.Certificate, err error) {
	for block := range pki.Blocks([]byte(text)) {
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, err
		}
		if !cert.IsCA {
			return nil, fmt.Errorf("%q is not a CA certificate", cert.Subject)
		}
		certs = append(certs, cert)
	}
	if len(certs) == 0 || len(certs) > maxCerts {
		return nil, fmt.Errorf("it has %d PEM certificates; want 1 to %d", len(certs), maxCerts)
	}
	return certs, nil
}

// try issues and verifies an SVID, which finds a wrong root, and constraints
// that would otherwise fail only in a workload's handshake.
func (c *ca) try(domain spiffeid.TrustDomain, now time.Time) error {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return err
	}
	id, err := idOf(domain, Pod{Namespace: "default", ServiceAccount: "default"})
	if err != nil {
		return err
	}
	if now.Before(c.starts) && c.starts.Sub(now) <= backdate { // Its issuer's clock is ahead.
		now = c.starts
	}
	chain, err := c.sign(id, &key.PublicKey, now, minTTL)
	if err != nil {
		return err
	}
	if _, err := (Bundle{Domain: domain.Name(), Roots: c.roots}).Verify(chain, x509svid.WithTime(now)); err != nil {
		return fmt.Errorf("an SVID signed by tls.crt does not verify against ca.crt: %w", err)
	}
	return nil
}

func idOf(domain spiffeid.TrustDomain, pod Pod) (spiffeid.ID, error) {
	return spiffeid.FromSegments(domain, "ns", pod.Namespace, "sa", pod.ServiceAccount)
}

// sign returns an SVID followed by the intermediates that lead to a root.
func (c *ca) sign(
	id spiffeid.ID, key *ecdsa.PublicKey, now time.Time, ttl time.Duration, dnsNames ...string,
) ([]*x509.Certificate, error) {
	if !now.Before(c.expires) {
		return nil, fmt.Errorf("the CA expired at %s", c.expires.UTC().Format(time.RFC3339))
	}
	der, err := x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject: pkix.Name{Organization: []string{"Causeway"}, CommonName: commonName(id)},
		URIs:    []*url.URL{id.URL()}, DNSNames: dnsNames,
		NotBefore: now.Add(-backdate), NotAfter: earlier(now.Add(ttl), c.expires),
		BasicConstraintsValid: true, KeyUsage: x509.KeyUsageDigitalSignature,
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}, c.chain[0], key, c.key)
	if err != nil {
		return nil, err
	}
	leaf, err := x509.ParseCertificate(der)
	intermediates := slices.DeleteFunc(slices.Clone(c.chain), func(cert *x509.Certificate) bool { return containsCert(c.roots, cert) })
	return append([]*x509.Certificate{leaf}, intermediates...), err
}

// keyOf returns the key whose possession a CSR proves. The rest is ignored.
func keyOf(csr []byte) (*ecdsa.PublicKey, error) {
	request, err := x509.ParseCertificateRequest(csr)
	if err != nil {
		return nil, err
	}
	key, ok := request.PublicKey.(*ecdsa.PublicKey)
	if !ok || key.Curve != elliptic.P256() {
		return nil, errors.New("the key is not ECDSA P-256")
	}
	return key, request.CheckSignature()
}
