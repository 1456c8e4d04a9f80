package inspection

import (
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/identity/pki"
	"causeway/policy"
)

func FuzzSecret(f *testing.F) {
	ca, err := pki.NewAuthority("east", time.Now())
	if err != nil {
		f.Fatal(err)
	}
	f.Add(ca.CertPEM(), ca.KeyPEM(), append(ca.CertPEM(), ca.KeyPEM()...))
	f.Add(ca.CertPEM(), ca.KeyPEM(), ca.CertPEM())
	f.Fuzz(func(t *testing.T, chain, key, roots []byte) {
		items := map[string][]byte{"tls.crt": chain, "tls.key": key, "ca.crt": roots}
		s, err := extract(policy.SecretUse{Purpose: policy.ForOriginating}, items, time.Now())
		if err == nil && (s.NotAfter.IsZero() || strings.Contains(s.CA, "PRIVATE KEY")) {
			t.Errorf("accepted the CA %q until %s", s.CA, s.NotAfter)
		}
		if r, err := ParseExternal("ca", string(chain), string(key), string(roots)); err == nil &&
			!slices.ContainsFunc(r.roots, r.path[len(r.path)-1].Equal) {
			t.Error("accepted a chain that ends at none of the roots")
		}
	})
}
