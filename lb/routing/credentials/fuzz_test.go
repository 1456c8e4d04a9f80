package credentials

import (
	"strings"
	"testing"

	"causeway/internal/dev/testenv/fuzzdoc"
)

func FuzzJWKS(f *testing.F) {
	fuzzdoc.Run(f, []string{
		`{"keys":[{"kty":"OKP","crv":"Ed25519","kid":"a","use":"sig","x":"` + strings.Repeat("Q", 43) + `"}]}`,
		`{"keys":[{"kty":"RSA","alg":"RS256","e":"AQAB","n":"` + strings.Repeat("x", 344) + `"},{"kty":"oct","k":"AA"}]}`,
	}, func(t *testing.T, text []byte) {
		if public, err := PublicJWKS(text); err == nil {
			if again, err := PublicJWKS([]byte(public)); again != public || strings.Contains(public, `,"d":`) {
				t.Errorf("%s became %s, %v", public, again, err)
			}
		}
	})
}

func FuzzHtpasswd(f *testing.F) {
	digits := func(n int) string { return strings.Repeat("A", n) }
	for _, hash := range []string{
		"{SHA}" + digits(27) + "=", "{SSHA}" + digits(32), "$apr1$salt$" + digits(22), "$2y$04$" + digits(53),
		"$5$rounds=1000$salt$" + digits(43), "$6$salt$" + digits(86),
	} {
		f.Add("# staff\nalice:" + hash + ":comment\r\n")
	}
	f.Fuzz(func(t *testing.T, text string) {
		users, _ := ParseHtpasswd(text)
		for _, stored := range users {
			if hash, err := ParseHash(stored); err != nil || hash.MatchesPassword("") {
				t.Errorf("%q is invalid, or needs no password: %v", stored, err)
			}
		}
	})
}
