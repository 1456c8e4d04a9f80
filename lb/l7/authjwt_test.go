package l7

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"causeway/lb/routing"
)

const testIssuer = "https://login.test"

type tokenClaims = map[string]any

// signingKey is an issuer's key.
type signingKey struct {
	t *testing.T
	jose.SigningKey
	jwks string
}

func newSigningKey(t *testing.T, id string) signingKey {
	private, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	key := jose.JSONWebKey{Key: private, KeyID: id}
	jwks, _ := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{key.Public()}})
	return signingKey{t, jose.SigningKey{Algorithm: jose.ES256, Key: key}, string(jwks)}
}

// token returns a valid token, with some claims changed.
func (k signingKey) token(changes tokenClaims) string {
	all := tokenClaims{
		"iss": testIssuer, "aud": []string{"other", "shop"}, "sub": "ann", "exp": time.Now().Add(time.Hour).Unix(),
		"scope": "read write", "realm": tokenClaims{"roles": []string{"staff",
			"a,b"}}, "id": json.Number("9007199254740993"),
	}
	maps.Copy(all, changes)
	payload, _ := json.Marshal(all)
	signer, err := jose.NewSigner(k.SigningKey, nil)
	if err != nil {
		k.t.Fatal(err)
	}
	signed, _ := signer.Sign(payload)
	text, _ := signed.CompactSerialize()
	return text
}

func bearer(token string) string { return "Authorization: Bearer " + token }

func requireJWT(providers ...routing.JWTProvider) routing.Filter {
	return routing.Filter{JWT: &routing.JWT{Providers: providers}}
}

func TestJWT(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		key := newSigningKey(t, "a")
		s.protect(requireJWT(routing.JWTProvider{
			Issuer: testIssuer, Audiences: []string{"shop"}, Expires: true, Keys: key.jwks,
			Require:      map[string][]string{"scope": {"write"}, "realm.roles": {"admin", "staff"}},
			ClaimHeaders: map[string]string{"x-user": "sub", "x_roles": "realm.roles", "x-id": "id"},
		}))
		valid := key.token(nil)
		r := s.ask("POST / body", forging("Authorization: bearer "+valid, "X-Roles: admin")...)
		want(t, "the backend's view", fmt.Sprintln(r.seen.Body, r.forwarded("X-User"), r.forwarded("X-Roles"),
			r.forwarded("X-Id"), r.forwarded("Authorization")), "body ann staff,a%2Cb 9007199254740993 \n")
		for _, sub := range []any{nil, "a\r\nX-Admin: 1", "root "} {
			r = s.ask("POST / body", forging(bearer(key.token(tokenClaims{"sub": sub})))...)
			want(t, fmt.Sprintf("the subject %q", sub), fmt.Sprint(r.StatusCode, r.forwarded("X-User")), "200")
		}
		r = s.ask("GET /")
		want(t, "without a token", fmt.Sprint(r.StatusCode, r.Header["Www-Authenticate"]),
			`401 [Bearer realm="a.test"]`)

		parts := strings.Split(valid, ".")
		forged := strings.Split(key.token(tokenClaims{"sub": "root"}), ".")
		symmetric := signingKey{t, jose.SigningKey{Algorithm: jose.HS256, Key: []byte(key.jwks)}, ""}
		in := func(d time.Duration) int64 { return time.Now().Add(d).Unix() }
		for name, tc := range map[string]struct{ token, problem string }{
			"garbage":         {"x", "malformed"},
			"unsigned":        {base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + parts[1] + ".", "malformed"},
			"public key HMAC": {symmetric.token(nil), "malformed"},
			"too long":        {key.token(tokenClaims{"pad": strings.Repeat("x", 16<<10)}), "malformed"},
			"text as expiry":  {key.token(tokenClaims{"exp": "never"}), "malformed"},
			"edited":          {parts[0] + "." + forged[1] + "." + parts[2], "signature"},
			"another key":     {newSigningKey(t, "a").token(nil), "signature"},
			"another issuer":  {key.token(tokenClaims{"iss": testIssuer + "/"}), "issuer"},
			"no audience":     {key.token(tokenClaims{"aud": []string{}}), "audience"},
			"expired":         {key.token(tokenClaims{"exp": in(-time.Minute)}), "expired"},
			"endless":         {key.token(tokenClaims{"exp": nil}), "no expiry"},
			"early":           {key.token(tokenClaims{"nbf": in(time.Hour)}), "not valid yet"},
			"a second token":  {valid + ", Bearer x", "malformed"},
		} {
			r := s.ask("GET /", bearer(tc.token))
			if c := r.Header.Get("WWW-Authenticate"); r.StatusCode != 401 ||
				!strings.Contains(c, `error="invalid_token"`) ||
				!strings.Contains(c, tc.problem) {
				t.Errorf("%s: got %s with %s", name, r.Status, c)
			}
		}
		want(t, "within the skew", s.ask("GET /",
			bearer(key.token(tokenClaims{"nbf": in(20 * time.Second)}))).StatusCode, 200)
		r = s.ask("GET /", bearer(key.token(tokenClaims{"scope": "read writer"})))
		want(t, "without the scope", r.StatusCode, 403)
		want(t, "its challenge", strings.Contains(r.Header.Get("WWW-Authenticate"), "insufficient_scope"), true)
	})
}

func TestJWTSourcesAndProviders(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		a := newSigningKey(t, "")
		b := newSigningKey(t, "")
		filter := requireJWT(routing.JWTProvider{
			Issuer: testIssuer, Keys: a.jwks, Forward: true, ClaimHeaders: map[string]string{"x-user": "sub"},
			From: []routing.TokenSource{{Header: "x-token"}, {Cookie: "token"}, {Query: "token"}},
		}, routing.JWTProvider{Issuer: "b", Keys: b.jwks})
		filter.JWT.Optional = true
		s.protect(filter)
		ofA := a.token(nil)
		ofB := b.token(tokenClaims{"iss": "b"})
		for _, tc := range []struct{ query, header, result string }{
			{"", "X_Token: forged", "200  "},
			{"", "X-Token: " + ofA, "200 ann " + ofA},
			{"", "Cookie: a=b; token=" + ofA, "200 ann "},
			{"a&token=" + ofA, "A: b", "200 ann "},
			{"", bearer(ofB), "200  "},
			{"", bearer(ofA), "401  "},
			{"", bearer(a.token(tokenClaims{"iss": "b"})), "401  "},
			{"%74oken=x", "X-Token: " + ofA, "401  "},
			{"", "Cookie: token=" + ofA + "; token=x", "401  "},
			{"", "X-Token: 1,2,3,4,5", "400  "},
		} {
			r := s.ask("POST /?"+tc.query+" body", forging(tc.header)...)
			want(t, fmt.Sprintf("%.20s %.20s", tc.query, tc.header),
				fmt.Sprint(r.StatusCode, " ", r.forwarded("X-User"), " ", r.forwarded("X-Token")), tc.result)
		}
	})
}

func TestJWKSIsFetchedOnce(t *testing.T) {
	atEverySite(t, func(t *testing.T, s *site) {
		key := newSigningKey(t, "a")
		var fetches atomic.Int32
		serve := func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/keys":
				fetches.Add(1)
			case "/huge":
				io.WriteString(w, strings.Repeat(" ", 256<<10))
			default:
				w.Header().Set("Location", "/keys")
				w.WriteHeader(http.StatusFound)
			}
			io.WriteString(w, key.jwks)
		}
		issuer := s.httpService(t, "issuer", serve, nil)
		onNode := httptest.NewServer(http.HandlerFunc(serve))
		defer onNode.Close()
		status := func(url string, b *routing.Backend) int {
			s.protect(requireJWT(routing.JWTProvider{Issuer: testIssuer, URL: url, Backend: b}))
			return s.ask("GET /", bearer(key.token(nil))).StatusCode
		}
		for range 3 {
			want(t, "across changes of the route", status("http://issuer/keys", &issuer), 200)
		}
		want(t, "a redirect", status("http://issuer/moved", &issuer), 503)
		want(t, "a JWKS beyond the limit", status("http://issuer/huge", &issuer), 503)
		want(t, "a missing Service", status("http://issuer/keys", &routing.Backend{Invalid: "no Service"}), 503)
		want(t, "a server on the node", status(onNode.URL+"/keys", nil), 503)
		want(t, "fetches", fetches.Load(), 1)
	})
}
