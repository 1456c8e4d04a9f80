package svid

import (
	"context"
	"crypto"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/spiffe/go-spiffe/v2/bundle/jwtbundle"
	"github.com/spiffe/go-spiffe/v2/spiffeid"
	"github.com/spiffe/go-spiffe/v2/svid/jwtsvid"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/port"
	"causeway/kvstore"
	"causeway/kvstore/fake"
)

// jwtCluster is two issuers of JWT-SVIDs with one store, on a fake clock.
type jwtCluster struct {
	*testing.T
	now     time.Time
	etcd    *fake.Memory
	issuers [2]*Issuer
	// outage makes the store of the signing keys fail.
	outage error
}

type flakyJWTStore struct {
	*EtcdJWTStore
	outage *error
}

func (s flakyJWTStore) Load(ctx context.Context) (Stored, error) {
	if *s.outage != nil {
		return Stored{}, *s.outage
	}
	return s.EtcdJWTStore.Load(ctx)
}

func newJWTCluster(t *testing.T, settings JWTSettings) *jwtCluster {
	c := &jwtCluster{T: t, now: time.Now(), etcd: fake.NewMemory()}
	t.Cleanup(func() { c.etcd.Close() })
	for n := range c.issuers {
		cfg := must(settings.Parse(JWTFlags))
		cfg.Store = flakyJWTStore{&EtcdJWTStore{Etcd: c.etcd, Cluster: "east"}, &c.outage}
		c.issuers[n] = must(NewIssuer(Config{
			TrustDomain: testDomain, TTL: time.Hour, Store: &EtcdStore{Etcd: c.etcd, Cluster: "east"}, Etcd: c.etcd,
			JWT: cfg, Now: func() time.Time { return c.now }, Log: slog.New(slog.DiscardHandler),
		}))
	}
	return c
}

func (c *jwtCluster) sync() {
	c.Helper()
	for _, i := range c.issuers {
		if err := i.Sync(c.Context()); err != nil {
			c.Fatal(err)
		}
	}
}

func (c *jwtCluster) published() map[string]crypto.PublicKey {
	return must(DecodeBundle(testDomain, must(c.etcd.Get(c.Context(), BundleKey("east"))).Value)).JWTKeys
}

func (c *jwtCluster) token(issuer int) string {
	return must(c.issuers[issuer].SignJWT(c.Context(), web, []string{"vault"}))
}

// signedByOneOf checks only the signature, because the clock is fake.
func signedByOneOf(token string, keys map[string]crypto.PublicKey) bool {
	parsed := must(jwt.ParseSigned(token, []jose.SignatureAlgorithm{jose.RS256}))
	key := keys[parsed.Headers[0].KeyID]
	return key != nil && parsed.Claims(key, &jwt.Claims{}) == nil
}

func TestJWTSVIDIsAcceptedByGoSPIFFE(t *testing.T) {
	c := newJWTCluster(t, JWTSettings{Issuer: "https://oidc.example/east", TTL: "1h"})
	c.sync()
	bundle := jwtbundle.FromJWTAuthorities(spiffeid.RequireTrustDomainFromString(testDomain), c.published())
	got, err := jwtsvid.ParseAndValidate(c.token(1), bundle, []string{"vault"})
	if err != nil {
		t.Fatal(err)
	}
	if got.ID.String() != "spiffe://east.mesh/ns/shop/sa/web" || got.Claims["iss"] != "https://oidc.example/east" ||
		got.Claims["aud"] != "vault" || got.Expiry.Unix() != c.now.Add(time.Hour).Unix() {
		t.Errorf("claims: %v", got.Claims)
	}
	for _, audiences := range [][]string{
		nil, {""}, {"\xff"}, {strings.Repeat("a", maxAudienceBytes+1)}, slices.Repeat([]string{"a"}, maxAudiences+1),
	} {
		if _, err := c.issuers[0].SignJWT(t.Context(), web, audiences); !errors.Is(err, ErrDenied) {
			t.Errorf("audiences %.20q: %v", audiences, err)
		}
	}
}

func TestJWTKeyRotationBreaksNoVerifier(t *testing.T) {
	c := newJWTCluster(t, JWTSettings{})
	c.sync()
	const step = 12 * time.Hour
	first := c.token(0)
	copies := []map[string]crypto.PublicKey{c.published()}
	for range (2*jwtKeyPeriod + 3*jwtKeyRetention) / step {
		before := c.token(0)
		c.now = c.now.Add(step)
		if err := c.issuers[0].Sync(t.Context()); err != nil {
			t.Fatal(err)
		}
		lagging := c.token(1)
		c.sync()
		copies = append(copies, c.published())
		if !signedByOneOf(before, c.published()) || !signedByOneOf(lagging, c.published()) {
			t.Fatalf("step %d: a key was dropped while its tokens may be valid", len(copies))
		}
		if old := copies[max(len(copies)-1-int(jwtKeyPeriod/step), 0)]; !signedByOneOf(c.token(0), old) {
			t.Fatalf("step %d: a JWKS that is %v old rejects a new token", len(copies), jwtKeyPeriod)
		}
	}
	if keys := c.published(); len(keys) != 2 || signedByOneOf(first, keys) {
		t.Errorf("after two rotations there are %d keys; the first is among them: %t",
			len(keys), signedByOneOf(first, keys))
	}
}

func TestUnpublishedJWTKeyDoesNotSign(t *testing.T) {
	var s jwtState
	now := time.Now()
	advance := func(by time.Duration, published map[string]crypto.PublicKey) string {
		now = now.Add(by)
		if err := s.advance(now, published); err != nil {
			t.Fatal(err)
		}
		return s.Active.id
	}
	first := advance(0, nil)
	if advance(2*jwtKeyPeriod, nil) != first || advance(0, s.publicKeys()) != first {
		t.Error("the next key signs before peers have had time to see it")
	}
	advance(-100*jwtKeyPeriod, nil) // The clock was ahead.
	if advance(jwtKeyPeriod, nil) == first {
		t.Error("a time from a wrong clock delays the rotation")
	}
	restored := must(decodeJWTState(s.encode()))
	if restored.Retired[0].private != nil || len(restored.publicKeys()) != 3 {
		t.Error("the stored state has a retired private key, or lacks a public one")
	}
}

func TestJWTKeysThroughFaults(t *testing.T) {
	c := newJWTCluster(t, JWTSettings{})
	c.sync()
	token := c.token(0)

	c.outage = errors.New("connection refused")
	c.sync()
	if !signedByOneOf(c.token(0), c.published()) {
		t.Error("an outage of the store removed the keys from the bundle")
	}
	c.outage = nil

	for _, entry := range slices.Concat(
		must(c.etcd.List(t.Context(), kvstore.PrivatePrefix)), []kvstore.Entry{must(c.etcd.Get(t.Context(), BundleKey("east")))},
	) {
		must(0, c.etcd.Delete(t.Context(), entry.Key))
	}
	c.sync()
	if !signedByOneOf(token, c.published()) {
		t.Error("the keys were not restored after etcd lost its data")
	}

	must(0, c.etcd.Put(t.Context(), jwtStateKey, []byte(`{"active":{"key":"c2VjcmV0"}}`)))
	c.sync()
	_, err := c.issuers[0].SignJWT(t.Context(), web, []string{"vault"})
	trust := must(c.issuers[0].Trust(t.Context()))
	if err == nil || !strings.Contains(trust.JWTProblem, jwtStateKey) || trust.Problem != "" {
		t.Errorf("damaged keys: %v; problems %q and %q", err, trust.JWTProblem, trust.Problem)
	}

	must(0, c.etcd.Delete(t.Context(), jwtStateKey))
	c.sync()
	if signedByOneOf(token, c.published()) || !signedByOneOf(c.token(1), c.published()) {
		t.Error("deleting the keys did not replace them")
	}
}

func TestJWTTrustCrossesTheNodeAPI(t *testing.T) {
	c := newJWTCluster(t, JWTSettings{Issuer: "https://oidc.example"})
	c.sync()
	var got Trust
	must(0, must((&service{issuer: c.issuers[0]}).GetTrust(t.Context(), nil)).Jwt.addTo(&got))
	if got.JWTIssuer != "https://oidc.example" || !signedByOneOf(c.token(0), got.Bundle.JWTKeys) {
		t.Errorf("issuer %q, keys %v", got.JWTIssuer, slices.Collect(maps.Keys(got.Bundle.JWTKeys)))
	}
}

func TestBadJWTSettings(t *testing.T) {
	for settings, want := range map[JWTSettings]string{
		{TTL: "2h"}:                                    "--jwt-ttl",
		{TTL: "1s"}:                                    "--jwt-ttl",
		{Issuer: "oidc.example"}:                       "--jwt-issuer",
		{Issuer: "https://oidc.example/"}:              "trailing slash",
		{Issuer: "https://oidc.example?a=b"}:           "--jwt-issuer",
		{Issuer: "https://me@oidc.example"}:            "--jwt-issuer",
		{Issuer: "https://oidc.example/../a"}:          "--jwt-issuer",
		{Listen: ":7975"}:                              "requires --jwt-issuer",
		{Issuer: "http://[::1]:80", Listen: "7975"}:    "IP:PORT",
		{Issuer: "https://oidc.example", Listen: ":0"}: "IP:PORT",
	} {
		if _, err := settings.Parse(JWTFlags); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: got %v, want %s", settings, err, want)
		}
	}
}

// It follows the steps of a relying party, from the token's iss claim on.
func TestOIDCVerifierFindsTheKeys(t *testing.T) {
	address := port.Reserve(t)
	issuer := "http://" + address + "/east"
	c := newJWTCluster(t, JWTSettings{Issuer: issuer, Listen: address})
	c.sync()
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	for _, i := range c.issuers { // Two replicas on one node.
		running.Go(func() { _ = i.Run(t.Context()) })
	}
	get := func(url string, into any) {
		t.Helper()
		testenv.Succeeds(t, url, func() error {
			response, err := http.Get(url)
			if err != nil {
				return err
			}
			defer response.Body.Close()
			body, _ := io.ReadAll(response.Body)
			if h := response.Header; h.Get("Content-Type") != "application/json" ||
				h.Get("Cache-Control") != "public, max-age=300" || strings.Contains(string(body), `"d":`) {
				return errors.New("wrong headers, or a private key: " + response.Status)
			}
			return json.Unmarshal(body, into)
		})
	}
	var provider struct {
		Issuer     string
		JWKS       string                    `json:"jwks_uri"`
		Algorithms []jose.SignatureAlgorithm `json:"id_token_signing_alg_values_supported"`
	}
	var keys jose.JSONWebKeySet
	get(issuer+"/.well-known/openid-configuration", &provider)
	get(provider.JWKS, &keys)
	token := must(jwt.ParseSigned(c.token(0), provider.Algorithms))
	key := keys.Key(token.Headers[0].KeyID)[0]
	var claims jwt.Claims
	must(0, token.Claims(key, &claims))
	err := claims.Validate(jwt.Expected{Issuer: provider.Issuer, AnyAudience: jwt.Audience{"vault"}, Time: c.now})
	if err != nil || provider.Issuer != issuer || key.Use != "sig" || key.Algorithm != "RS256" {
		t.Errorf("issuer %s, use %s, algorithm %s: %v", provider.Issuer, key.Use, key.Algorithm, err)
	}
}

func TestOIDCResponses(t *testing.T) {
	c := newJWTCluster(t, JWTSettings{Issuer: "https://oidc.example/k"})
	want := func(method, path string, code int) {
		t.Helper()
		w := httptest.NewRecorder()
		c.issuers[0].handleOIDC(w, httptest.NewRequest(method, path, nil))
		if w.Code != code {
			t.Errorf("%s %s: got %d, want %d", method, path, w.Code, code)
		}
	}
	want("GET", "/keys", http.StatusServiceUnavailable)
	c.sync()
	want("GET", "/keys", http.StatusOK)
	want("HEAD", "/k/keys", http.StatusOK)
	want("POST", "/keys", http.StatusMethodNotAllowed)
	want("GET", "/", http.StatusNotFound)
}

func TestBusyOIDCPortIsReported(t *testing.T) {
	other := httptest.NewServer(http.NotFoundHandler())
	defer other.Close()
	c := newJWTCluster(t, JWTSettings{Issuer: "https://oidc.example"})
	i := c.issuers[0]
	i.cfg.JWT.Listen = netip.MustParseAddrPort(other.Listener.Addr().String())
	c.sync()
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { _ = i.Run(t.Context()) })
	testenv.Succeeds(t, "the problem", func() error {
		if problem := must(i.Trust(t.Context())).JWTProblem; !strings.Contains(problem, "address already in use") {
			return errors.New("problem: " + problem)
		}
		return nil
	})
	c.token(0)
}
