package upstream

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"slices"
	"time"

	"causeway/identity/pki"
	"causeway/internal/wait"
)

const (
	// maxCerts is the longest chain, and the most roots, that a workload CA may have.
	maxCerts = 8
	// maxSkew is how far the upstream's clock may be ahead.
	maxSkew = time.Minute
	// minGranted keeps an expiring upstream from being asked continuously.
	minGranted = 3 * time.Minute
)

func newKey() (*ecdsa.PrivateKey, error) { return ecdsa.GenerateKey(elliptic.P256(), rand.Reader) }

// csrExtensions are key usage, basic constraints and name constraints.
var csrExtensions = []asn1.ObjectIdentifier{{2, 5, 29, 15}, {2, 5, 29, 19}, {2, 5, 29, 30}}

// newCSR returns a CSR in PEM form. It asks for a CA, because some upstreams, such
// as Google's CA Service, see nothing else of a request.
func newCSR(p Profile, key *ecdsa.PrivateKey) (string, error) {
	// crypto/x509 encodes these extensions only for certificates.
	carrier := &x509.Certificate{
		BasicConstraintsValid: true, IsCA: true, MaxPathLen: p.PathLen, MaxPathLenZero: p.PathLen == 0,
		// cert-manager rejects a CSR whose usages differ from its CertificateRequest's.
		KeyUsage: x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
	}
	if p.Constrain {
		carrier.PermittedDNSDomainsCritical = true
		carrier.PermittedURIDomains = []string{p.TrustDomain}
	}
	cert, err := issue(carrier, carrier, key, key)
	if err != nil {
		return "", err
	}
	template := &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: p.CommonName}, URIs: p.uris(""),
		ExtraExtensions: slices.DeleteFunc(cert.Extensions, func(e pkix.Extension) bool {
			return !slices.ContainsFunc(csrExtensions, e.Id.Equal)
		}),
	}
	der, err := x509.CreateCertificateRequest(rand.Reader, template, key)
	return string(pki.EncodePEM("CERTIFICATE REQUEST", der)), err
}

func issue(template, parent *x509.Certificate, key, parentKey *ecdsa.PrivateKey) (*x509.Certificate, error) {
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), parentKey)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// verify returns the intermediate in a response if it can do its job. pinned, if
// not empty, replaces the response's roots. A shorter lifetime, another subject
// and missing SANs are accepted.
func verify(r Response, pinned string, p Profile, key *ecdsa.PrivateKey, now time.Time) (*Intermediate, error) {
	certs, errChain := pki.ParseCerts([]byte(r.Chain))
	roots, errRoots := pki.ParseCerts([]byte(cmp.Or(pinned, r.Roots)))
	switch {
	case errChain != nil || errRoots != nil:
		return nil, cmp.Or(errChain, errRoots)
	case len(certs) == 0:
		return nil, errors.New("it has no certificate")
	case pinned != "" && (len(roots) == 0 || len(roots) > maxCerts):
		return nil, fmt.Errorf("%s has %d PEM certificates; want 1 to %d", itemRoots, len(roots), maxCerts)
	}
	own := certs[0]
	if err := checkOwn(own, p, key, now); err != nil {
		return nil, err
	}
	if len(roots) == 0 {
		roots = topmost(certs[1:])
	}
	// As its own root, the intermediate would be replaced in every trust store daily.
	roots = slices.DeleteFunc(roots, own.Equal)
	if len(roots) == 0 {
		return nil, errors.New("it names no root: put the root in the item " + itemRoots)
	}
	path, err := tryIssuing(certs, roots, p, key, wait.Latest(now, own.NotBefore))
	if err != nil {
		return nil, err
	}
	chain := path[:len(path)-1]
	if pinned == "" {
		roots = path[len(path)-1:]
	}
	if len(chain) > maxCerts {
		return nil, fmt.Errorf("its chain has %d certificates; the limit is %d", len(chain), maxCerts)
	}
	for _, cert := range slices.Concat(chain, roots) {
		if !cert.IsCA || (slices.Contains(chain, cert) && cert.KeyUsage&x509.KeyUsageCertSign == 0) {
			return nil, fmt.Errorf("%q is not a CA with the key usage \"cert sign\"", cert.Subject)
		}
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	in := &Intermediate{
		Chain: string(pki.EncodeCerts(chain)), Key: string(pki.EncodePEM("PRIVATE KEY", keyDER)), Roots: string(pki.EncodeCerts(roots)),
		Obtained: now, Expires: own.NotAfter,
	}
	for _, parent := range path[1:] {
		if !parent.NotAfter.After(in.Expires) {
			in.Expires, in.LimitedBy = parent.NotAfter, parent.Subject.String()
		}
	}
	if in.Expires.Sub(now) < minGranted {
		return nil, fmt.Errorf("it expires too soon, at %s", timestamp(in.Expires))
	}
	return in, err
}

func checkOwn(own *x509.Certificate, p Profile, key *ecdsa.PrivateKey, now time.Time) error {
	switch {
	case !key.PublicKey.Equal(own.PublicKey):
		return errors.New("the certificate is not for the CSR's key")
	case !own.IsCA:
		return errors.New("the certificate is not a CA: use an issuer that may sign intermediates")
	case own.KeyUsage&x509.KeyUsageCertSign == 0:
		return errors.New(`the certificate lacks the key usage "cert sign"`)
	case own.MaxPathLen >= 0 && own.MaxPathLen < p.PathLen:
		return fmt.Errorf("the certificate's path length is %d, and %d is needed: "+
			"select a template in the issuer that allows it", own.MaxPathLen, p.PathLen)
	case own.NotBefore.Sub(now) > maxSkew:
		return fmt.Errorf("the certificate is not valid before %s: synchronize the clocks", timestamp(own.NotBefore))
	case p.Constrain && !slices.Equal(own.PermittedURIDomains, []string{p.TrustDomain}):
		return errors.New("the certificate lacks the URI name constraint that the option constrain requires")
	}
	return nil
}

// topmost returns the self-signed certificates, or else the last one: an upstream
// that is itself an intermediate may not know its root.
func topmost(certs []*x509.Certificate) (roots []*x509.Certificate) {
	for _, cert := range certs {
		if bytes.Equal(cert.RawSubject, cert.RawIssuer) {
			roots = append(roots, cert)
		}
	}
	if len(roots) == 0 && len(certs) > 0 {
		roots = append(roots, certs[len(certs)-1])
	}
	return roots
}

// tryIssuing issues and verifies a leaf as it will be done in use. That applies the
// path lengths, name constraints and extended key usages of the whole chain. It
// returns the path from certs[0] to a root.
func tryIssuing(
	certs, roots []*x509.Certificate, p Profile, key *ecdsa.PrivateKey, now time.Time,
) (path []*x509.Certificate, err error) {
	opts := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool(), CurrentTime: now}
	for _, root := range roots {
		opts.Roots.AddCert(root)
	}
	for _, cert := range certs {
		opts.Intermediates.AddCert(cert)
	}
	last := certs[0]
	for below := p.PathLen; below >= 0; below-- {
		template := &x509.Certificate{
			Subject: pkix.Name{CommonName: fmt.Sprint("trial ", below)}, BasicConstraintsValid: true,
			NotBefore: now.Add(-time.Minute), NotAfter: now.Add(time.Minute), ExtKeyUsage: p.usages(),
		}
		template.IsCA = below > 0
		if template.IsCA {
			template.KeyUsage = x509.KeyUsageCertSign
		} else {
			template.URIs = p.uris("/ns/default/sa/default")
		}
		next, err := newKey()
		if err == nil {
			last, err = issue(template, last, next, key)
		}
		if err != nil {
			return nil, err
		}
		opts.Intermediates.AddCert(last)
		key = next
	}
	for _, usage := range p.usages() { // One call would accept any one of them.
		opts.KeyUsages = []x509.ExtKeyUsage{usage}
		paths, err := last.Verify(opts)
		if err != nil {
			return nil, fmt.Errorf("a certificate issued under it does not verify: %w", err)
		}
		path = slices.MinFunc(paths, func(a, b []*x509.Certificate) int { return len(a) - len(b) })
	}
	return path[p.PathLen+1:], nil
}

func timestamp(t time.Time) string { return t.UTC().Format(time.RFC3339) }
