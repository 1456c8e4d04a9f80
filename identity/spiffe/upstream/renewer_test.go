package upstream

import (
	"context"
	"crypto/ecdsa"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"causeway/identity/pki"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/wait"
	"causeway/kvstore"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

type change = func(*x509.Certificate)

// fakeCA is an upstream. Its fields inject faults.
type fakeCA struct {
	chain  []*x509.Certificate
	key    *ecdsa.PrivateKey
	change change
	err    error
	calls  int
}

func caTemplate(lifetime time.Duration, change change) *x509.Certificate {
	c := &x509.Certificate{
		Subject: pkix.Name{CommonName: rand.Text()}, NotBefore: time.Now(), NotAfter: time.Now().Add(lifetime),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign,
	}
	if change != nil {
		change(c)
	}
	return c
}

func newFakeCA(parent *fakeCA, change change) *fakeCA {
	template := caTemplate(maxLifetime, change)
	key := must(newKey())
	if parent == nil {
		return &fakeCA{chain: []*x509.Certificate{must(issue(template, template, key, key))}, key: key}
	}
	cert := must(issue(template, parent.chain[0], key, parent.key))
	return &fakeCA{chain: append([]*x509.Certificate{cert}, parent.chain...), key: key}
}

// Sign takes only the key from the CSR, so it drops the URI SAN.
func (f *fakeCA) Sign(_ context.Context, r Request) (Response, error) {
	f.calls++
	if f.err != nil {
		return Response{}, f.err
	}
	block, _ := pem.Decode([]byte(r.CSR))
	public := must(x509.ParseCertificateRequest(block.Bytes)).PublicKey
	der, err := x509.CreateCertificate(rand.Reader, caTemplate(r.Lifetime, f.change), f.chain[0], public, f.key)
	return Response{Chain: string(pki.EncodePEM("CERTIFICATE", der)) + string(pki.EncodeCerts(f.chain))}, err
}

var workloadProfile = Profile{CommonName: "test", TrustDomain: "east.mesh", Lifetime: defaultLifetime}

func TestVerifyRejectsUnusableIntermediates(t *testing.T) {
	inspection := Profile{PathLen: 1, Lifetime: time.Hour}
	constrained := workloadProfile
	constrained.Constrain = true
	noSubCAs := func(c *x509.Certificate) { c.MaxPathLenZero = true }
	onlyURIs := func(domain string) change {
		return func(c *x509.Certificate) { c.PermittedURIDomains = []string{domain} }
	}
	for name, c := range map[string]struct {
		profile    Profile
		root, own  change
		otherKey   bool
		pinned     string
		wantReason string
	}{
		"good":                {profile: workloadProfile, own: noSubCAs},
		"good for inspection": {profile: inspection},
		"constrained":         {profile: constrained, own: onlyURIs("east.mesh")},
		"not constrained":     {profile: constrained, wantReason: "lacks the URI name constraint"},
		"another key":         {profile: workloadProfile, otherKey: true, wantReason: "not for the CSR's key"},
		"a leaf": {
			profile: workloadProfile, own: func(c *x509.Certificate) { c.IsCA = false }, wantReason: "not a CA",
		},
		"no key usage": {
			profile: workloadProfile, own: func(c *x509.Certificate) { c.KeyUsage = 0 }, wantReason: "cert sign",
		},
		"own path length":  {profile: inspection, own: noSubCAs, wantReason: "path length is 0"},
		"root path length": {profile: workloadProfile, root: noSubCAs, wantReason: "path length"},
		"other domain":     {profile: workloadProfile, root: onlyURIs("west.mesh"), wantReason: "not permitted"},
		"only servers": {profile: workloadProfile, wantReason: "key usage", own: func(c *x509.Certificate) {
			c.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}
		}},
		"clock ahead": {profile: workloadProfile, wantReason: "not valid before", own: func(c *x509.Certificate) {
			c.NotBefore = time.Now().Add(time.Hour)
		}},
		"nearly expired": {profile: workloadProfile, wantReason: "too soon", root: func(c *x509.Certificate) {
			c.NotAfter = time.Now().Add(2 * time.Minute)
		}},
		"another root is pinned": {
			profile: workloadProfile, pinned: string(pki.EncodeCerts(newFakeCA(nil, nil).chain)), wantReason: "unknown authority",
		},
		"pinned garbage": {profile: workloadProfile, pinned: "x", wantReason: "roots.crt has 0"},
	} {
		ca := newFakeCA(nil, c.root)
		key := must(newKey())
		ca.change = c.own
		response := must(ca.Sign(t.Context(), Request{Profile: c.profile, CSR: must(newCSR(c.profile, key))}))
		if c.otherKey {
			key = must(newKey())
		}
		_, err := verify(response, c.pinned, c.profile, key, time.Now())
		if (err == nil) != (c.wantReason == "") || !strings.Contains(fmt.Sprint(err), c.wantReason) {
			t.Errorf("%s: got %v, want %q", name, err, c.wantReason)
		}
	}
}

func TestUpstreamThatSeesOnlyTheCSRIssuesACA(t *testing.T) {
	for _, p := range []Profile{workloadProfile, {PathLen: 1}, {TrustDomain: "east.mesh", Constrain: true}} {
		p.Lifetime = time.Hour
		ca := newFakeCA(nil, nil)
		key := must(newKey())
		csr := must(newCSR(p, key))
		block, _ := pem.Decode([]byte(csr))
		ca.change = func(c *x509.Certificate) {
			c.IsCA = false
			c.BasicConstraintsValid = false
			c.KeyUsage = 0
			c.ExtraExtensions = must(x509.ParseCertificateRequest(block.Bytes)).Extensions
		}
		in, err := verify(must(ca.Sign(t.Context(), Request{Profile: p, CSR: csr})), "", p, key, time.Now())
		if err != nil {
			t.Fatalf("%+v: %v", p, err)
		}
		const usages = x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign | x509.KeyUsageCRLSign
		if own := must(pki.ParseCerts([]byte(in.Chain)))[0]; own.MaxPathLen != p.PathLen || own.KeyUsage != usages {
			t.Errorf("%+v: path length %d, key usages %b", p, own.MaxPathLen, own.KeyUsage)
		}
	}
}

func TestVerifyFindsTheRoot(t *testing.T) {
	root := newFakeCA(nil, nil)
	ca := newFakeCA(root, nil)
	key := must(newKey())
	request := Request{Profile: workloadProfile, CSR: must(newCSR(workloadProfile, key))}
	certs := must(pki.ParseCerts([]byte(must(ca.Sign(t.Context(), request)).Chain)))
	own := string(pki.EncodeCerts(certs[:1]))
	middle := string(pki.EncodeCerts(certs[1:2]))
	top := string(pki.EncodeCerts(certs[2:]))
	for name, c := range map[string]struct{ chain, roots, pinned, wantChain, wantRoots string }{
		"in the chain, with repeats": {own + middle + middle + top, "", "", own + middle, top},
		"separate":                   {own + middle, top, "", own + middle, top},
		"unknown to the upstream":    {own + middle, "", "", own, middle},
		"pinned":                     {own + middle, middle, top, own + middle, top},
	} {
		in, err := verify(Response{c.chain, c.roots}, c.pinned, workloadProfile, key, time.Now())
		if err != nil || in.Chain != c.wantChain || in.Roots != c.wantRoots {
			t.Errorf("%s: wrong chain or roots, or %v", name, err)
		}
	}
	for _, response := range []Response{{}, {Chain: own}, {Chain: own, Roots: own}} {
		if _, err := verify(response, "", workloadProfile, key, time.Now()); err == nil {
			t.Errorf("accepted without a root: %+v", response)
		}
	}
}

// memoryStore rejects every other write, as if the Secret had another writer.
type memoryStore struct {
	stored Stored
	writes int
}

func (m *memoryStore) Load(context.Context) (Stored, error) { return m.stored, nil }

func (m *memoryStore) Save(_ context.Context, data []byte, _ string) error {
	m.writes++
	if m.writes%2 == 1 {
		return kvstore.ErrConflict
	}
	m.stored.Data = data
	return nil
}

type renewerBed struct {
	*testing.T
	ca    *fakeCA
	store memoryStore
	url   string
}

func newRenewerBed(t *testing.T) *renewerBed {
	return &renewerBed{T: t, ca: newFakeCA(nil, nil), url: "cert-manager:Issuer/a"}
}

// run uses a new renewer for each step, as if the leader changed all the time.
func (b *renewerBed) run(d time.Duration) Record {
	spec := must(Parse(b.url))
	for end := time.Now().Add(d); time.Now().Before(end); wait.Sleep(b.Context(), time.Minute) {
		r := Renewer{
			Spec: spec, Profile: workloadProfile, Signer: b.ca, Items: DirItems(""), Store: &b.store,
			Log: slog.New(slog.DiscardHandler),
		}
		_ = r.Sync(b.Context()) // The record has the error.
	}
	return Decode(b.store.stored.Data)
}

func (b *renewerBed) want(r Record, calls int, warning string) {
	b.Helper()
	got := r.Warning(time.Now())
	if (calls >= 0 && b.ca.calls != calls) || (got == "") != (warning == "") || !strings.Contains(got, warning) {
		b.Errorf("%d requests and the warning %q; want %d and %q", b.ca.calls, got, calls, warning)
	}
}

func TestOutageWarnsEarlyAndKeepsTheIntermediate(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newRenewerBed(t)
		first := b.run(23 * time.Hour)
		b.want(first, 1, "")
		b.ca.err = errors.New("connection\nrefused")
		during := b.run(11 * time.Hour)
		b.want(during, -1, "expires at "+timestamp(first.Current.Expires)+": cert-manager:Issuer/a: connection refused")
		if *during.Current != *first.Current || b.ca.calls < 30 || b.ca.calls > 80 {
			t.Errorf("the intermediate changed, or %d attempts in ten hours", b.ca.calls)
		}
		b.want(b.run(40*time.Hour), -1, "expired at")
		b.ca.err = nil
		after := b.run(3 * time.Minute)
		b.want(after, -1, "")
		if after.Current.Key == first.Current.Key {
			t.Error("the key was reused")
		}
	})
}

func TestRenewalTriggers(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newRenewerBed(t)
		b.ca.change = func(c *x509.Certificate) { c.NotAfter = time.Now().Add(3 * time.Hour) }
		b.want(b.run(90*time.Minute), 2, "") // at a third of the shortened lifetime
		b.store.stored.Request = "1"
		b.want(b.run(5*time.Minute), 3, "")
		b.url = "cert-manager:Issuer/b"
		b.want(b.run(5*time.Minute), 4, "")
		b.store.stored.Data = []byte("{damaged")
		last := b.run(5 * time.Minute)
		b.want(last, 5, "")
		wait.Sleep(t.Context(), 2*time.Hour) // without a leader
		b.want(last, 5, "has been due since")
	})
}

func TestExpiringUpstreamIsReported(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newRenewerBed(t)
		b.ca = newFakeCA(nil, func(c *x509.Certificate) {
			c.Subject.CommonName, c.NotAfter = "Corp", time.Now().Add(48*time.Hour)
		})
		b.want(b.run(time.Hour), 1, `"CN=Corp" expires then`)
	})
}
