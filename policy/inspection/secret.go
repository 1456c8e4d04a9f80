package inspection

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"time"

	"golang.org/x/net/http/httpguts"

	"causeway/identity/pki"
	"causeway/policy"
)

// maxHeaderValue is well below what servers accept for all headers together.
const maxHeaderValue = 16 << 10

func reject(format string, args ...any) error { return Rejection(fmt.Sprintf(format, args...)) }

// extract validates a Secret for one use, and returns only the items that it
// needs. Errors never quote the content.
func extract(use policy.SecretUse, items map[string][]byte, now time.Time) (Secret, error) {
	s := Secret{Use: use}
	if use.Purpose == policy.ForHeader {
		return s, s.setValue(items)
	}
	for _, name := range []string{use.TrustedCA, use.Certificate, use.PrivateKey} {
		if name != "" && len(items[name]) == 0 {
			return s, reject("it has no item %.80q", name)
		}
	}
	chain := items[cmp.Or(use.Certificate, "tls.crt")]
	key := items[cmp.Or(use.PrivateKey, "tls.key")]
	var ca []byte
	// cert-manager adds ca.crt to every Secret. It must not turn on client certificates.
	if use.Purpose == policy.ForOriginating || use.TrustedCA != "" {
		ca = items[cmp.Or(use.TrustedCA, "ca.crt")]
	}
	hasPair := len(chain) > 0 && len(key) > 0
	switch {
	case !hasPair && (use.Purpose == policy.ForTerminating || len(chain)+len(key) > 0):
		return s, reject("it needs both %s and %s", cmp.Or(use.Certificate, "tls.crt"), cmp.Or(use.PrivateKey, "tls.key"))
	case !hasPair && len(ca) == 0:
		return s, reject("it has neither ca.crt nor tls.crt and tls.key")
	case hasPair:
		if err := s.setPair(chain, key, now); err != nil {
			return s, err
		}
	}
	if len(ca) > 0 {
		return s, s.setCA(ca, now)
	}
	return s, nil
}

func (s *Secret) setValue(items map[string][]byte) error {
	if len(items) != 1 {
		return reject("it has %d items, and a header needs exactly one", len(items))
	}
	for _, s.Value = range items {
	}
	if len(s.Value) == 0 || len(s.Value) > maxHeaderValue || !httpguts.ValidHeaderFieldValue(string(s.Value)) {
		return reject("its value must have 1 to %d bytes and no control characters, such as a trailing newline", maxHeaderValue)
	}
	return nil
}

func (s *Secret) setPair(chain, key []byte, now time.Time) error {
	pair, err := tls.X509KeyPair(chain, key)
	switch {
	case err != nil:
		return reject("its certificate and key are invalid, or do not match")
	case now.After(pair.Leaf.NotAfter):
		return reject("its certificate expired at %s", pair.Leaf.NotAfter.Format(time.RFC3339))
	}
	s.Chain = string(chain)
	s.Key = string(key)
	s.NotAfter = pair.Leaf.NotAfter
	return nil
}

// setCA copies only the certificates, in case a key is in the same item.
func (s *Secret) setCA(text []byte, now time.Time) error {
	var last time.Time
	var all []byte
	for block := range pki.Blocks(text) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, pki.EncodeCert(c)...)
			if c.NotAfter.After(last) {
				last = c.NotAfter
			}
		}
	}
	switch {
	case all == nil:
		return reject("its CA is not a PEM certificate")
	case now.After(last):
		return reject("its CA expired at %s", last.Format(time.RFC3339))
	case s.NotAfter.IsZero() || last.Before(s.NotAfter):
		s.NotAfter = last
	}
	s.CA = string(all)
	return nil
}

// Covers is [Covers] for the certificate in the Secret.
func (s Secret) Covers(name string) bool {
	for block := range pki.Blocks([]byte(s.Chain)) {
		if leaf, err := x509.ParseCertificate(block.Bytes); err == nil {
			return Covers(leaf, name)
		}
	}
	return false
}

// Covers reports whether a certificate may be presented to a client that asks for
// a DNS name. One without DNS SANs is matched by its common name: OpenSSL and curl
// accept that, and whether to do so is the client's decision.
func Covers(leaf *x509.Certificate, name string) bool {
	if len(leaf.DNSNames) == 0 && leaf.VerifyHostname(name) != nil {
		leaf = &x509.Certificate{DNSNames: []string{leaf.Subject.CommonName}}
	}
	return leaf.VerifyHostname(name) == nil
}
