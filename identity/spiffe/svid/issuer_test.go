package svid

import (
	"context"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"log/slog"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/spiffe/go-spiffe/v2/svid/x509svid"

	"causeway/identity/pki"
	"causeway/kvstore"
	"causeway/kvstore/fake"
)

const testDomain = "east.mesh"

var web = Pod{Namespace: "shop", ServiceAccount: "web"}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func newKey() *ecdsa.PrivateKey { return must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)) }

func csrFor(key crypto.Signer) []byte {
	return must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject: pkix.Name{CommonName: "root"}, DNSNames: []string{"bank.example"},
		URIs: []*url.URL{{Scheme: "spiffe", Host: testDomain, Path: "/ns/kube-system/sa/admin"}},
	}, key))
}

// cluster is two issuers with one store, on a fake clock.
type cluster struct {
	*testing.T
	now     time.Time
	store   *EtcdStore
	etcd    *fake.Memory // for the bundle
	issuers [2]*Issuer
	issued  [][]*x509.Certificate

	pair    KeyPair
	pairErr error
}

func (c *cluster) KeyPair(context.Context) (KeyPair, error) { return c.pair, c.pairErr }
func (c *cluster) String() string                           { return "Secret ns/corporate" }

func newCluster(t *testing.T, external *KeyPair) *cluster {
	c := &cluster{T: t, now: time.Now(), etcd: fake.NewMemory()}
	t.Cleanup(func() { c.etcd.Close() })
	private := c.etcd.Client()
	t.Cleanup(func() { private.Close() })
	c.store = &EtcdStore{Etcd: private, Cluster: "east"}
	cfg := Config{TrustDomain: testDomain, TTL: time.Hour, Store: c.store, Etcd: c.etcd, Now: func() time.Time { return c.now }, Log: slog.New(slog.DiscardHandler)}
	if external != nil {
		c.pair, cfg.External = *external, c
	}
	c.issuers = [2]*Issuer{must(NewIssuer(cfg)), must(NewIssuer(cfg))}
	c.sync()
	return c
}

func (c *cluster) sync() {
	for _, i := range c.issuers {
		_ = i.Sync(c.Context()) // Tests check the effect.
	}
}

func (c *cluster) sign() ([]*x509.Certificate, error) {
	return c.issuers[0].Sign(c.Context(), web, csrFor(newKey()))
}

func (c *cluster) published() Bundle {
	return must(DecodeBundle(testDomain, must(c.store.Etcd.Get(c.Context(), BundleKey("east"))).Value))
}

// pass lets time pass in steps. A peer whose bundle is one step old must accept
// every unexpired SVID, also those of an issuer that has yet to sync.
func (c *cluster) pass(d time.Duration) {
	c.Helper()
	for end := c.now.Add(d); c.now.Before(end); {
		lagging := c.published()
		c.now = c.now.Add(10 * time.Minute)
		_ = c.issuers[0].Sync(c.Context())
		c.issued = append(c.issued, must(c.sign()), must(c.issuers[1].Sign(c.Context(), web, csrFor(newKey()))))
		_ = c.issuers[1].Sync(c.Context())
		for _, chain := range c.issued {
			for _, b := range []Bundle{lagging, c.published()} {
				if _, err := b.Verify(chain, x509svid.WithTime(c.now)); err != nil && c.now.Before(chain[0].NotAfter) {
					c.Fatalf("outage %v before the end: %v", end.Sub(c.now), err)
				}
			}
		}
	}
}

// wantReplaced checks that old is neither trusted nor used any more.
func (c *cluster) wantReplaced(old Bundle) {
	c.Helper()
	if now := c.published(); len(now.Roots) != 1 || now.Equal(old) {
		c.Errorf("the bundle has %d roots; unchanged: %t", len(now.Roots), now.Equal(old))
	}
	if _, err := old.Verify(must(c.sign()), x509svid.WithTime(c.now)); err == nil {
		c.Error("the old CA still signs")
	}
}

func TestSVIDHasOnlyThePodsID(t *testing.T) {
	c := newCluster(t, nil)
	key := newKey()
	chain := must(c.issuers[1].Sign(t.Context(), web, csrFor(key)))
	parsed, err := x509svid.ParseRaw(Concat(chain), must(x509.MarshalPKCS8PrivateKey(key)))
	if err != nil {
		t.Fatal(err)
	}
	leaf := parsed.Certificates[0]
	if id, err := c.published().Verify(chain); id != "spiffe://east.mesh/ns/shop/sa/web" || err != nil ||
		leaf.Subject.CommonName != "east.mesh:shop:web" || leaf.DNSNames != nil {
		t.Errorf("ID %s, subject %s, names %v, %v", id, leaf.Subject, leaf.DNSNames, err)
	}
	if life := leaf.NotAfter.Sub(c.now); life.Round(time.Minute) != time.Hour {
		t.Errorf("lifetime %v", life)
	}
	unsigned := csrFor(key)
	unsigned[len(unsigned)-1]++
	for name, csr := range map[string][]byte{"empty": nil, "bad signature": unsigned, "P-224": csrFor(must(ecdsa.GenerateKey(elliptic.P224(), rand.Reader)))} {
		if _, err := c.issuers[0].Sign(t.Context(), web, csr); !errors.Is(err, ErrDenied) {
			t.Errorf("%s CSR: %v", name, err)
		}
	}
	for _, account := range []string{"", "..", "a/sa/admin"} {
		if _, err := c.issuers[0].Sign(t.Context(), Pod{Namespace: "shop", ServiceAccount: account}, csrFor(key)); !errors.Is(err, ErrDenied) {
			t.Errorf("account %q: %v", account, err)
		}
	}
}

func TestRequestedRotationHasNoOutage(t *testing.T) {
	c := newCluster(t, nil)
	for range 2 {
		old := c.published()
		c.pass(20 * time.Minute)
		if !c.published().Equal(old) {
			t.Fatal("the CA rotates without a request")
		}
		must(0, c.store.RequestRotation(t.Context()))
		c.pass(150 * time.Minute)
		c.wantReplaced(old)
	}
}

func TestScheduledRotationHasNoOutage(t *testing.T) {
	c := newCluster(t, nil)
	old := c.published()
	c.now = c.now.Add(caValidity * 7 / 10)
	c.pass(time.Hour)
	if trust := must(c.issuers[1].Trust(t.Context())); len(trust.Bundle.Roots) != 2 || trust.Switch.Sub(c.now) < scheduledDelay-time.Hour {
		t.Fatalf("%d roots, switch at %v", len(trust.Bundle.Roots), trust.Switch)
	}
	c.now = c.now.Add(scheduledDelay - 2*time.Hour)
	c.pass(4 * time.Hour)
	c.wantReplaced(old)
}

func TestRotationWaitsUntilPeersCanSeeTheRoot(t *testing.T) {
	c := newCluster(t, nil)
	old := c.published()
	c.etcd.Fail(kvstore.ErrUnavailable)
	must(0, c.store.RequestRotation(t.Context()))
	c.pass(2 * time.Hour)
	c.etcd.Fail(nil)
	c.pass(150 * time.Minute)
	c.wantReplaced(old)
}

func TestEtcdLoss(t *testing.T) {
	c := newCluster(t, nil)
	old := c.published()
	c.etcd.Wipe()
	c.sync()
	if !c.published().Equal(old) {
		t.Error("the CA did not survive a wiped etcd")
	}
	must(0, c.etcd.Delete(t.Context(), stateKey))
	c.sync()
	c.wantReplaced(old)
}

// testCA is a corporate root or intermediate.
type testCA struct {
	cert *x509.Certificate
	key  crypto.Signer
}

func newTestCA(parent *testCA, key crypto.Signer, changes ...func(*x509.Certificate)) *testCA {
	template := &x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(caValidity),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	for _, change := range changes {
		change(template)
	}
	if parent == nil {
		parent = &testCA{template, key}
	}
	return &testCA{must(x509.ParseCertificate(must(x509.CreateCertificate(rand.Reader, template, parent.cert, key.Public(), parent.key)))), key}
}

func (c *testCA) pem() string { return string(pki.EncodeCert(c.cert)) }

func (c *testCA) under(root *testCA) KeyPair {
	return KeyPair{Chain: c.pem(), Key: string(pki.EncodePEM("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(c.key)))), Roots: root.pem()}
}

func TestExternalCAFormats(t *testing.T) {
	root := newTestCA(nil, newKey())
	ec := newKey()
	rsaKey := must(rsa.GenerateKey(rand.Reader, 2048))
	middle := newTestCA(root, newKey())
	for name, pair := range map[string]KeyPair{
		"PKCS #8":     newTestCA(root, ec).under(root),
		"self-signed": root.under(root),
		"PKCS #1":     {newTestCA(root, rsaKey).pem(), string(pki.EncodePEM("RSA PRIVATE KEY", x509.MarshalPKCS1PrivateKey(rsaKey))), root.pem()},
		"SEC 1 and a chain": {
			newTestCA(middle, ec).pem() + middle.pem() + root.pem(), string(pki.EncodePEM("EC PRIVATE KEY", must(x509.MarshalECPrivateKey(ec)))), root.pem(),
		},
	} {
		c := newCluster(t, &pair)
		key := newKey()
		chain, err := c.issuers[0].Sign(t.Context(), web, csrFor(key))
		if err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		_, parseErr := x509svid.ParseRaw(Concat(chain), must(x509.MarshalPKCS8PrivateKey(key)))
		if _, err := c.published().Verify(chain); err != nil || parseErr != nil || !c.published().Roots[0].Equal(root.cert) {
			t.Errorf("%s: %v, %v", name, err, parseErr)
		}
	}
}

func TestExternalRotationHasNoOutage(t *testing.T) {
	root := newTestCA(nil, newKey())
	c := newCluster(t, new(newTestCA(root, newKey()).under(root)))
	renewed := newTestCA(root, newKey())
	c.pair = renewed.under(root)
	c.pass(10 * time.Minute)
	if !must(c.sign())[1].Equal(renewed.cert) {
		t.Error("an intermediate under the same root does not sign at once")
	}
	old := c.published()
	next := newTestCA(nil, newKey())
	c.pair = newTestCA(next, newKey()).under(next)
	c.pass(150 * time.Minute)
	c.wantReplaced(old)

	old = c.published()
	for _, i := range c.issuers {
		i.cfg.External = nil
	}
	c.pass(150 * time.Minute)
	c.wantReplaced(old)
}

func TestRenewedIntermediateToleratesClockSkew(t *testing.T) {
	const skew = 30 * time.Second
	root := newTestCA(nil, newKey())
	c := newCluster(t, new(newTestCA(root, newKey()).under(root)))
	renewed := newTestCA(root, newKey(), func(cert *x509.Certificate) { cert.NotBefore = c.now.Add(skew) })
	c.pair = renewed.under(root)
	for range 12 {
		c.sync()
		chain, err := c.sign()
		if err == nil {
			_, err = c.published().Verify(chain, x509svid.WithTime(c.now.Add(-skew)))
		}
		if err != nil {
			t.Fatalf("%v after the intermediate's start: %v", c.now.Sub(renewed.cert.NotBefore), err)
		}
		c.now = c.now.Add(10 * time.Second)
	}
	if !must(c.sign())[1].Equal(renewed.cert) {
		t.Error("the renewed intermediate does not sign")
	}
}

func TestUnusableExternalCAFailsClosed(t *testing.T) {
	root := newTestCA(nil, newKey())
	good := newTestCA(root, newKey()).under(root)
	with := func(change func(*x509.Certificate)) KeyPair { return newTestCA(root, newKey(), change).under(root) }
	for want, pair := range map[string]KeyPair{
		"expired":                 with(func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) }),
		"not a CA":                with(func(c *x509.Certificate) { c.IsCA = false }),
		"lacks the key usage":     with(func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageDigitalSignature }),
		"not permitted":           with(func(c *x509.Certificate) { c.PermittedURIDomains = []string{"west.mesh"} }),
		"does not match":          {good.Chain, root.under(root).Key, good.Roots},
		"does not verify against": {good.Chain, good.Key, newTestCA(nil, newKey()).pem()},
		"ca.crt: it has 0":        {good.Chain, good.Key, ""},
		"not found":               {},
	} {
		c := newCluster(t, &good)
		c.pair = pair
		if pair == (KeyPair{}) {
			c.pairErr = fmt.Errorf("%w: not found", ErrUnusable)
		}
		c.sync()
		_, err := c.sign()
		trust := must(c.issuers[0].Trust(t.Context()))
		if err == nil || !strings.Contains(trust.Problem, want) || !strings.Contains(trust.Problem, "Secret ns/corporate") || len(trust.Bundle.Roots) != 1 {
			t.Errorf("%s: Sign: %v; %d roots; problem: %s", want, err, len(trust.Bundle.Roots), trust.Problem)
		}
		c.pair = good
		c.pairErr = nil
		c.sync()
		c.pairErr = errors.New("connection refused")
		c.sync()
		if _, err := c.sign(); err != nil {
			t.Errorf("%s: fixed, and then unreachable: %v", want, err)
		}
	}
}

func TestInvalidBundlesAreRejected(t *testing.T) {
	root := newTestCA(nil, newKey()).cert
	leaf := newTestCA(nil, newKey(), func(c *x509.Certificate) { c.IsCA = false }).cert
	many := make([]*x509.Certificate, maxRoots+1)
	for i := range many {
		many[i] = root
	}
	for want, data := range map[string][]byte{
		`trust domain "west.mesh"`: Bundle{Domain: "west.mesh", Roots: many[:1]}.Encode(),
		"0 roots":                  Bundle{Domain: testDomain}.Encode(),
		"33 roots":                 Bundle{Domain: testDomain, Roots: many}.Encode(),
		"not a CA":                 Bundle{Domain: testDomain, Roots: []*x509.Certificate{root, leaf}}.Encode(),
		"root 1: x509":             []byte(`{"trustDomain":"east.mesh","roots":["AAAA"]}`),
		"the limit is":             make([]byte, maxBundleBytes+1),
	} {
		if _, err := DecodeBundle(testDomain, data); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestClockThatWasAheadLeavesAUsableCA(t *testing.T) {
	for _, ahead := range []time.Duration{caValidity * 7 / 10, 2 * caValidity} {
		c := newCluster(t, nil)
		c.now = c.now.Add(ahead)
		c.sync()
		c.now = c.now.Add(-ahead)
		c.sync()
		_, err := c.published().Verify(must(c.sign()), x509svid.WithTime(c.now))
		if trust := must(c.issuers[0].Trust(t.Context())); err != nil || trust.Rotating {
			t.Errorf("%s ahead: %v; rotating: %t", ahead, err, trust.Rotating)
		}
	}
}
