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
	"math/big"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/http/httpguts"

	"causeway/internal/dev/testenv/fuzzdoc"
	"causeway/internal/routing"
)

// FuzzJWT signs its header and claims, to get past the signature check.
func FuzzJWT(f *testing.F) {
	key, encode := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), base64.RawURLEncoding.EncodeToString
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
	now, always := time.UnixMilli(1_800_000_000_000), func(uint64) bool { return true }
	f.Add("basic YWw6YTpi")
	f.Add((&token{seed: 1, started: now, places: []place{{1, 2}, {3, 4}}}).encode(always))
	f.Fuzz(func(t *testing.T, value string) {
		user, password, ok := parseBasic(value)
		r := http.Request{Header: http.Header{"Authorization": {value}}}
		if u, p, valid := r.BasicAuth(); ok && valid && (u != user || p != password) {
			t.Errorf("%q is user %q, but %q for a backend", value, user, u)
		}
		session := parseToken(value, now)
		session.set(place{5, 6})
		if again := parseToken(session.encode(always), now); !reflect.DeepEqual(again, session) {
			t.Errorf("the session %+v became %+v", session, again)
		}
	})
}

func FuzzNamesAndCRLs(f *testing.F) {
	key, now := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)), time.Unix(1_800_000_000, 0)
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
		if got, _ := statusIn(lists, client, ca, now); got == notRevoked || bytes.Equal(der, crl) && got != revoked {
			t.Errorf("a revoked certificate has the status %d", got)
		}
	})
}
