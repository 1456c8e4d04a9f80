package svid

import (
	"crypto/x509"
	"strings"
	"testing"
	"time"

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

// FuzzKeys covers the issuer's stored CAs and JWT keys. A user's CA Secret has the
// same parser.
func FuzzKeys(f *testing.F) {
	root := newTestCA(nil, newKey())
	now := time.Unix(1_800_000_000, 0).UTC()
	cas := state{
		Active:  &slot{KeyPair: newTestCA(root, newKey()).under(root)},
		Retired: []retired{{Roots: root.pem(), Until: now}},
	}
	key := must(generateJWTKey())
	keys := jwtState{Active: key, Retired: []*jwtKey{{Key: must(x509.MarshalPKIXPublicKey(key.public)), Since: now}}}
	must(decodeState(cas.encode()))
	must(decodeJWTState(keys.encode()))
	var seeds []string
	for _, seed := range []string{string(cas.encode()), string(keys.encode())} {
		seeds = append(seeds, seed, strings.Replace(seed, ":00Z", ":00+24:00", 1))
	}
	fuzzdoc.Run(f, seeds, func(t *testing.T, data []byte) {
		if s, err := decodeState(data); err == nil && s.Active != nil {
			if again, err := decodeState(s.encode()); err != nil || again.Active == nil || again.Active.KeyPair != s.Active.KeyPair {
				t.Errorf("saving the state loses the CA: %v", err)
			}
		}
		if s, err := decodeJWTState(data); err == nil && len(data) > 0 {
			if again, err := decodeJWTState(s.encode()); err != nil || again.Active == nil || !again.Active.private.Equal(s.Active.private) {
				t.Errorf("saving the state loses the JWT key: %v", err)
			}
		}
	})
}
