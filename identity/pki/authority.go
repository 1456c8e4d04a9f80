package pki

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"math/big"
	"net"
	"net/netip"
	"regexp"
	"sync"
	"time"
)

// Authority is a cluster's certificate authority.
type Authority struct {
	Cert *x509.Certificate
	key  crypto.Signer
}

// Request describes a certificate to issue.
type Request struct {
	// User is the common name.
	User string
	// Groups lists the subject's organizations, which Kubernetes treats as the
	// user's groups. The default is Causeway.
	Groups []string
	// Server allows server authentication for Hosts (DNS names or IPs), in
	// addition to client authentication.
	Server bool
	Hosts  []string
	// Validity is the certificate's lifetime. The default is LeafValidity. The
	// certificate is backdated by an hour for clock skew, and expires no later
	// than the CA.
	Validity time.Duration
}

// NewAuthority generates a cluster's CA. It can sign server and client
// certificates, but not intermediate CAs.
func NewAuthority(cluster string, now time.Time) (*Authority, error) {
	if err := checkCluster(cluster); err != nil {
		return nil, err
	}
	key, err := newKey()
	if err != nil {
		return nil, err
	}
	template, err := newTemplate("authority of cluster "+cluster, now, AuthorityValidity)
	if err != nil {
		return nil, err
	}
	template.IsCA = true
	template.BasicConstraintsValid = true
	template.MaxPathLenZero = true
	template.KeyUsage = x509.KeyUsageCertSign | x509.KeyUsageCRLSign
	cert, err := create(template, template, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &Authority{cert, key}, nil
}

// ParseAuthority parses a CA from PEM. It rejects a non-CA certificate or a
// mismatched key. An external CA may use any key type that crypto/x509 can sign
// with, encoded as PKCS #8, PKCS #1 or SEC 1.
func ParseAuthority(cert, key []byte) (*Authority, error) {
	parsed, err := ParseAuthorityCert(cert)
	if err != nil {
		return nil, err
	}
	signer, err := parseKey(key)
	if err != nil {
		return nil, fmt.Errorf("CA: %w", err)
	}
	if !sameKey(parsed.PublicKey, signer.Public()) {
		return nil, fmt.Errorf("pki: CA: the private key does not match the certificate of %q", parsed.Subject)
	}
	return &Authority{parsed, signer}, nil
}

// ParseAuthorityCert parses a PEM CA certificate and rejects it if it may not
// sign certificates. As in crypto/x509, a certificate without a key usage, such
// as one from openssl req -x509, is unrestricted.
func ParseAuthorityCert(text []byte) (*x509.Certificate, error) {
	cert, err := ParseCert(text)
	switch {
	case err != nil:
		return nil, fmt.Errorf("CA: %w", err)
	case !cert.BasicConstraintsValid || !cert.IsCA:
		return nil, fmt.Errorf("pki: CA: the certificate of %q is not a CA certificate", cert.Subject)
	case cert.KeyUsage != 0 && cert.KeyUsage&x509.KeyUsageCertSign == 0:
		return nil, fmt.Errorf("pki: CA: the certificate of %q lacks the key usage to sign certificates", cert.Subject)
	}
	return cert, nil
}

// Try issues a test certificate and verifies it for both server and client
// authentication. This detects name or key usage constraints on the CA that
// would otherwise surface only when a peer connects.
func (a *Authority) Try(serverName string, now time.Time) error {
	pair, err := a.Issue(Request{User: "try", Server: true, Hosts: []string{serverName}, Validity: time.Minute}, now)
	if err != nil {
		return err
	}
	cert, err := ParseCert(pair.Cert)
	if err != nil {
		return err
	}
	roots := x509.NewCertPool()
	roots.AddCert(a.Cert)
	for _, usage := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		_, err := cert.Verify(x509.VerifyOptions{
			Roots: roots, DNSName: serverName, CurrentTime: now, KeyUsages: []x509.ExtKeyUsage{usage},
		})
		if err != nil {
			return fmt.Errorf(
				"pki: CA: certificates signed by %q would be rejected: %w: use a CA without name or usage constraints",
				a.Cert.Subject, err)
		}
	}
	return nil
}

// CertPEM returns the certificate.
func (a *Authority) CertPEM() []byte { return EncodePEM(pemCert, a.Cert.Raw) }

// KeyPEM returns the private key, which must be shared only with the cluster's
// own agents.
func (a *Authority) KeyPEM() []byte {
	der, err := x509.MarshalPKCS8PrivateKey(a.key)
	if err != nil {
		panic(err) // a parsed or generated key always marshals
	}
	return EncodePEM(pemKey, der)
}

// Fingerprint returns the fingerprint of the CA certificate.
func (a *Authority) Fingerprint() Fingerprint { return FingerprintOf(a.Cert) }

// Issue generates a private key and issues a certificate for it.
func (a *Authority) Issue(r Request, now time.Time) (Pair, error) {
	key, err := newKey()
	if err != nil {
		return Pair{}, err
	}
	cert, err := a.issue(key.Public(), r, now)
	if err != nil {
		return Pair{}, err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Pair{}, errors.New("pki: cannot encode a new private key")
	}
	return Pair{Cert: cert, Key: EncodePEM(pemKey, der)}, nil
}

// issue issues a certificate for a public key.
func (a *Authority) issue(key crypto.PublicKey, r Request, now time.Time) ([]byte, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	if !now.Before(a.Cert.NotAfter) {
		return nil, fmt.Errorf("pki: certificate for %q: the CA expired on %s: create a new one",
			r.User, a.Cert.NotAfter.Format(time.RFC3339))
	}
	if r.Validity == 0 {
		r.Validity = LeafValidity
	}
	template, err := newTemplate(r.User, now, r.Validity)
	if err != nil {
		return nil, err
	}
	if template.NotAfter.After(a.Cert.NotAfter) {
		template.NotAfter = a.Cert.NotAfter
	}
	if len(r.Groups) > 0 {
		template.Subject.Organization = r.Groups
	}
	template.BasicConstraintsValid = true
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if r.Server {
		// etcd also uses its server certificate to connect to itself.
		template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
		template.DNSNames, template.IPAddresses = splitHosts(r.Hosts)
	}
	cert, err := create(template, a.Cert, key, a.key)
	if err != nil {
		return nil, err
	}
	return EncodePEM(pemCert, cert.Raw), nil
}

// userName matches valid common names. A common name is a user name in etcd or
// Kubernetes, and appears in messages and logs.
var userName = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._:-]{0,127}$`)
})

func (r Request) check() error {
	switch {
	case !userName().MatchString(r.User):
		return fmt.Errorf("pki: user %.130q: want 1 to 128 letters, digits, dots, colons, hyphens and underscores",
			r.User)
	case r.Validity < 0:
		return fmt.Errorf("pki: certificate for %q: the validity %s is negative", r.User, r.Validity)
	case r.Server && len(r.Hosts) == 0:
		return fmt.Errorf("pki: certificate for the server %q: no host: specify at least one DNS name or IP address",
			r.User)
	case !r.Server && len(r.Hosts) > 0:
		return fmt.Errorf("pki: certificate for %q: a client certificate cannot have hosts", r.User)
	}
	for _, host := range r.Hosts {
		if _, err := netip.ParseAddr(host); err != nil && !hostName().MatchString(host) {
			return fmt.Errorf("pki: certificate for %q: host %.255q is neither an IP address nor a DNS name",
				r.User, host)
		}
	}
	return nil
}

var hostName = sync.OnceValue(func() *regexp.Regexp {
	return regexp.MustCompile(
		`^(\*\.)?[A-Za-z0-9_]([A-Za-z0-9_-]{0,62}[A-Za-z0-9])?(\.[A-Za-z0-9_]([A-Za-z0-9_-]{0,62}[A-Za-z0-9])?)*$`)
})

func splitHosts(hosts []string) (names []string, addresses []net.IP) {
	for _, host := range hosts {
		if address, err := netip.ParseAddr(host); err == nil {
			addresses = append(addresses, net.IP(address.Unmap().WithZone("").AsSlice()))
		} else {
			names = append(names, host)
		}
	}
	return names, addresses
}

// newTemplate returns the fields that all certificates share.
func newTemplate(commonName string, now time.Time, validity time.Duration) (*x509.Certificate, error) {
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, fmt.Errorf("pki: serial number: %w", err)
	}
	return &x509.Certificate{
		SerialNumber: serial,
		Subject:      pkix.Name{CommonName: commonName, Organization: []string{"Causeway"}},
		NotBefore:    now.Add(-backdate).UTC(),
		NotAfter:     now.Add(validity).UTC(),
	}, nil
}

// SelfSigned generates a key, and returns it with a certificate that it has signed.
func SelfSigned(template *x509.Certificate) (Pair, error) {
	key, err := newKey()
	if err != nil {
		return Pair{}, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Pair{}, fmt.Errorf("pki: encode a private key: %w", err)
	}

	cert, err := create(template, template, key.Public(), key)
	if err != nil {
		return Pair{}, err
	}
	return Pair{Cert: EncodeCert(cert), Key: EncodePEM(pemKey, keyDER)}, nil
}

func create(
	template, parent *x509.Certificate, public crypto.PublicKey, signer crypto.Signer,
) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, parent, public, signer)
	if err != nil {
		return nil, fmt.Errorf("pki: sign the certificate of %q: %w", template.Subject.CommonName, err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("pki: parse the signed certificate of %q: %w", template.Subject.CommonName, err)
	}
	return cert, nil
}

func newKey() (*ecdsa.PrivateKey, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, fmt.Errorf("pki: generate a private key: %w", err)
	}
	return key, nil
}

// parseKey parses a private key. Its errors omit the parser's details, which
// could leak part of the key.
func parseKey(text []byte) (crypto.Signer, error) {
	der, err := block(text, "private key", pemKey, "EC PRIVATE KEY", "RSA PRIVATE KEY")
	if err != nil {
		return nil, err
	}
	if key, err := x509.ParsePKCS8PrivateKey(der); err == nil {
		if signer, ok := key.(crypto.Signer); ok {
			return signer, nil
		}
		return nil, errors.New("pki: private key: this key type cannot sign")
	}
	if key, err := x509.ParseECPrivateKey(der); err == nil {
		return key, nil
	}
	if key, err := x509.ParsePKCS1PrivateKey(der); err == nil {
		return key, nil
	}
	return nil, errors.New(
		"pki: private key: corrupt, encrypted or of an unknown type: want PKCS #8 without a password")
}

// sameKey compares public keys. All key types in crypto implement Equal.
func sameKey(a, b crypto.PublicKey) bool {
	comparable, ok := a.(interface{ Equal(crypto.PublicKey) bool })
	return ok && comparable.Equal(b)
}
