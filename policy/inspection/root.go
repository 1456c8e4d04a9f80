package inspection

import (
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"slices"
	"strings"
	"time"

	"causeway/identity/pki"
)

const (
	rootLifetime = 10 * 365 * 24 * time.Hour
	// A node's CA is renewed early, so that it outlasts 16 hours without a controller.
	nodeLifetime, renewAfter = 24 * time.Hour, 8 * time.Hour
	// clockSkew is how far a client's clock may be behind.
	clockSkew = 10 * time.Minute
)

// Root is a cluster's inspection CA. It signs nothing but nodes' CAs.
type Root struct {
	pair tls.Certificate
	// path leads from the signing certificate to its root, which may be the same.
	// roots is what clients have to trust.
	path, roots []*x509.Certificate
	// name describes an external CA, and is empty for a generated one.
	name    string
	warning string
}

// NewRoot returns the certificate and key of a new root, in PEM form.
func NewRoot(cluster string, now time.Time) (cert, key []byte, err error) {
	template := &x509.Certificate{
		// With a unique name, a client can trust an old and a new root at once.
		Subject:   pkix.Name{CommonName: "Causeway TLS inspection", OrganizationalUnit: []string{cluster}, SerialNumber: rand.Text()[:12]},
		NotBefore: now.Add(-clockSkew), NotAfter: now.Add(rootLifetime),
		IsCA: true, BasicConstraintsValid: true, MaxPathLen: 1, KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	pair, err := pki.SelfSigned(template)
	return pair.Cert, pair.Key, err
}

// ParseRoot reads what NewRoot has returned. Its error is a [Rejection].
func ParseRoot(cert, key []byte) (*Root, error) {
	pair, err := tls.X509KeyPair(cert, key)
	if err != nil || !pair.Leaf.IsCA {
		return nil, reject("Secret %s has no CA certificate with a matching key; remove its data to get a new root", RootName)
	}
	own := []*x509.Certificate{pair.Leaf}
	return &Root{pair: pair, path: own, roots: own}, nil
}

// Bundle returns what clients have to trust, in PEM form.
func (r *Root) Bundle() (bundle string) {
	for _, root := range r.roots {
		bundle += string(pki.EncodeCert(root))
	}
	return bundle
}

// certify returns the node's current certificate while that is right, and
// otherwise a new one.
func (r *Root) certify(node string, domains []string, request Request, now time.Time) ([]byte, error) {
	root := r.pair.Leaf
	expires := r.expires()
	if r.name != "" && (now.After(expires) || now.Before(root.NotBefore)) {
		return nil, reject("%s is valid only from %s to %s", r.name,
			root.NotBefore.Format(time.RFC3339), expires.Format(time.RFC3339))
	}
	if now.After(root.NotAfter) {
		return nil, reject("the root in Secret %s expired at %s; remove its data to get a new one", RootName, root.NotAfter.Format(time.RFC3339))
	}
	if now.Before(root.NotBefore) {
		return nil, reject("the root in Secret %s is not valid before %s, and the clock reads %s; correct the clock or, "+
			"if it was ahead before, remove the Secret's data to get a new root",
			RootName, root.NotBefore.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	if c, err := x509.ParseCertificate(request.Current); err == nil && !now.Before(c.NotBefore) &&
		(c.NotAfter.Equal(expires) || c.NotAfter.Sub(c.NotBefore) >= nodeLifetime) &&
		slices.Equal(c.PermittedDNSDomains, domains) && now.Before(c.NotBefore.Add(renewAfter)) && c.CheckSignatureFrom(root) == nil {
		return request.Current, nil
	}
	public, _ := x509.ParsePKIXPublicKey(request.PublicKey)
	if _, ok := public.(*ecdsa.PublicKey); !ok {
		return nil, reject("the node has not sent an ECDSA public key")
	}
	return x509.CreateCertificate(rand.Reader, &x509.Certificate{
		Subject:   pkix.Name{CommonName: "Causeway TLS inspection on a node", OrganizationalUnit: []string{node[:min(len(node), 64)]}},
		NotBefore: now.Add(-clockSkew),
		NotAfter:  slices.MinFunc([]time.Time{now.Add(nodeLifetime), expires}, time.Time.Compare),
		IsCA:      true, BasicConstraintsValid: true, MaxPathLenZero: true,
		KeyUsage: x509.KeyUsageCertSign, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		PermittedDNSDomainsCritical: true, PermittedDNSDomains: domains,
		// A kind of name without a constraint would be unrestricted (RFC 5280, 4.2.1.10).
		ExcludedIPRanges: []*net.IPNet{
			{IP: net.IPv4zero.To4(), Mask: net.CIDRMask(0, 32)}, {IP: net.IPv6zero, Mask: net.CIDRMask(0, 128)},
		},
	}, root, public, r.pair.PrivateKey)
}

// Permits reports whether a node's CA may issue a certificate for a name.
func Permits(ca *x509.Certificate, name string) bool {
	return len(ca.PermittedDNSDomains) == 0 || slices.ContainsFunc(ca.PermittedDNSDomains, func(domain string) bool {
		rest, ok := strings.CutSuffix(name, domain)
		return ok && (rest == "" || strings.HasSuffix(rest, "."))
	})
}
