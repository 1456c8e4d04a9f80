package svid

import (
	"crypto/x509"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzBundle(f *testing.F) {
	b := Bundle{Domain: testDomain, Roots: []*x509.Certificate{newTestCA(nil, newKey()).cert}, Sequence: 2}
	b = must(DecodeBundle(testDomain, b.Encode()))
	b.JWTKeys["a"] = newKey().Public()
	fuzzdoc.Run(f, []string{string(b.Encode()), string(b.PEM()), string(must(b.Document()))}, func(t *testing.T, data []byte) {
		for _, parse := range []func(string, []byte) (Bundle, error){DecodeBundle, ParseDocument} {
			if b, err := parse(testDomain, data); err == nil {
				if again, err := DecodeStoredBundle(b.Encode()); err != nil || !again.Equal(b) {
					t.Errorf("%s does not survive etcd: %v", b.Encode(), err)
				}
			}
		}
	})
}
