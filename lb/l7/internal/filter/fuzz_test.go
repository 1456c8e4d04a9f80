package filter

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/base64"
	"encoding/pem"
	"iter"
	"math/big"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http/httpguts"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/lb/l7/exchange"
	"causeway/lb/routing"
)

// FuzzJWT signs its header and claims, to get past the signature check.
func FuzzJWT(f *testing.F) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	encode := base64.RawURLEncoding.EncodeToString
	providers := newProviders(&routing.JWT{Providers: []routing.JWTProvider{{
		Issuer: "login", Audiences: []string{"shop"}, Require: map[string][]string{"realm.roles": {"staff"}},
		Keys: `{"keys":[{"kty":"OKP","crv":"Ed25519","x":"` + encode(key[ed25519.SeedSize:]) + `"}]}`,
	}}})
	const seed = `{"alg":"EdDSA","kid":"a"}` + "\n---\n" +
		`{"iss":"login","aud":["shop"],"exp":9000000000,"nbf":1,"sub":"al","realm":{"roles":["staff","a,b",7]}}`
	fuzzdoc.Run(f, []string{seed}, func(t *testing.T, text []byte) {
		verify := func(token string) claims {
			_, all, _ := foundToken{token, []*provider{&providers[0]}}.verify(nil)
			return all
		}
		header, payload, _ := bytes.Cut(text, []byte("\n---\n"))
		content := encode(header) + "." + encode(payload)
		if verify(content+".") != nil || verify(string(text)) != nil {
			t.Error("accepted a token without a signature")
		}
		all := verify(content + "." + encode(ed25519.Sign(key, []byte(content))))
		if all == nil && string(text) != seed {
			return
		}
		if all["iss"] != "login" || !slices.Contains(all.values("aud"), "shop") ||
			!httpguts.ValidHeaderFieldValue(all.header("sub")+all.header("realm.roles")) {
			t.Errorf("the accepted claims are %v", all)
		}
	})
}

func FuzzBasicAuthAndSession(f *testing.F) {
	now := time.UnixMilli(1_800_000_000_000)
	f.Add("basic YWw6YTpi")
	f.Add((&token{seed: 1, started: now, places: []place{{1, 2}, {3, 4}}}).encode())
	f.Fuzz(func(t *testing.T, value string) {
		user, password, ok := parseBasic(value)
		r := http.Request{Header: http.Header{"Authorization": {value}}}
		if u, p, valid := r.BasicAuth(); ok && valid && (u != user || p != password) {
			t.Errorf("%q is user %q, but %q for a backend", value, user, u)
		}
		session := parseToken(value, now)
		session.set(place{5, 6})
		if again := parseToken(session.encode(), now); !reflect.DeepEqual(again, session) {
			t.Errorf("the session %+v became %+v", session, again)
		}
	})
}

func FuzzNamesAndCRLs(f *testing.F) {
	key := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
	now := time.Unix(1_800_000_000, 0)
	ca := &x509.Certificate{KeyUsage: x509.KeyUsageCRLSign, SubjectKeyId: []byte{1}, PublicKey: key.Public()}
	ca.RawSubject, _ = asn1.Marshal(pkix.Name{CommonName: "#Jür, a ", Organization: []string{"a", "b"}}.ToRDNSequence())
	client := &x509.Certificate{SerialNumber: big.NewInt(7)}
	crl, err := x509.CreateRevocationList(rand.Reader, &x509.RevocationList{
		Number: big.NewInt(1), ThisUpdate: now, NextUpdate: now.Add(time.Hour),
		RevokedCertificateEntries: []x509.RevocationListEntry{{SerialNumber: client.SerialNumber, RevocationTime: now}},
	}, ca, key)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(ca.RawSubject)
	f.Add(crl)
	f.Fuzz(func(t *testing.T, der []byte) {
		if name := distinguishedName(der); !httpguts.ValidHeaderFieldValue(name) || name != strings.TrimSpace(name) {
			t.Errorf("the name %q does not survive in a header", name)
		}
		lists, _ := parseCRLs(string(pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})))
		if got, _ := statusIn(lists, client, ca, now); got == notRevoked || (bytes.Equal(der, crl) && got != revoked) {
			t.Errorf("a revoked certificate has the status %d", got)
		}
	})
}

func FuzzOrigin(f *testing.F) {
	f.Add("HTTPS://a.b.shop.test:443")
	f.Add("https://other.test#.shop.test")
	c := newCORS(&routing.CORS{Origins: []string{"https://*.shop.test"}})
	f.Fuzz(func(t *testing.T, origin string) {
		if u, err := url.Parse(origin); c.allows(origin) && err == nil && (u.Scheme != "https" ||
			!strings.HasSuffix(strings.TrimSuffix(strings.ToLower(u.Host), ":443"), ".shop.test")) {
			t.Errorf("%q is allowed, but its host is %q", origin, u.Host)
		}
	})
}

// oneHeader is a request that has the same value for any header.
type oneHeader struct {
	exchange.Message
	value string
}

func (h oneHeader) Field(string) []byte { return []byte(h.value) }

func (h oneHeader) Fields() iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) { yield([]byte("Cookie"), []byte(h.value)) }
}

// FuzzCookiesAndTokens checks that filters see the values that a backend would.
func FuzzCookiesAndTokens(f *testing.F) {
	f.Add(`a=b; t="c"; t=d`)
	f.Add("a=b&%74=c&t=d")
	f.Add("bearer a, Bearer b")
	f.Fuzz(func(t *testing.T, value string) {
		if !httpguts.ValidHeaderFieldValue(value) {
			return // The HTTP parsers reject it.
		}
		m := oneHeader{value: value}
		r := &request{}
		r.Headers, r.message, r.Query = m, m, []byte(value)
		expect := func(from routing.TokenSource, token string) {
			// A JWT needs no escaping.
			if got := tokensIn(r, from); token != "" && token == url.QueryEscape(token) && !slices.Contains(got, token) {
				t.Errorf("%q has the tokens %q in %+v, but %q for a backend", value, got, from, token)
			}
		}
		_, bearer, _ := strings.Cut(value, " ")
		if strings.HasPrefix(strings.ToLower(value), "bearer ") {
			expect(routing.TokenSource{Header: "authorization", Prefix: "Bearer "}, bearer)
		}
		query, _ := url.ParseQuery(value)
		want := slices.DeleteFunc(query["t"], func(token string) bool { return token == "" })
		if got := tokensIn(r, routing.TokenSource{Query: "t"}); len(got) < len(want) {
			t.Errorf("the query %q has the tokens %q, but %q for a backend", value, got, want)
		}
		for _, c := range (&http.Request{Header: http.Header{"Cookie": {value}}}).CookiesNamed("t") {
			expect(routing.TokenSource{Cookie: "t"}, c.Value)
		}
		if all, err := http.ParseCookie(value); err == nil {
			for _, got := range []string{cookie(m, all[0].Name), r.variable("cookie_" + all[0].Name)} {
				if strings.Trim(got, `"`) != all[0].Value {
					t.Errorf("the first cookie of %q is %q, but %q for a backend", value, got, all[0].Value)
				}
			}
		}
	})
}
