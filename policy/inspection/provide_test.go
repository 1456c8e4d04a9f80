package inspection

import (
	"bytes"
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"causeway/policy"
)

type objects struct {
	items  map[string][]byte
	grants []Grant
	root   *Root
	err    error
}

func (o objects) Grants(context.Context, string) ([]Grant, error) { return o.grants, nil }
func (o objects) Root(context.Context) (*Root, error)             { return o.root, nil }

func (o objects) Secret(context.Context, string, string) (map[string][]byte, error) {
	return o.items, o.err
}

func provide(t *testing.T, o objects, use policy.SecretUse, now time.Time) Secret {
	t.Helper()
	r, err := Provide(t.Context(), o, "node1", []*policy.Inspection{{Terminate: use}}, Request{}, now)
	if err != nil {
		t.Fatal(err)
	}
	return r.Secrets[0]
}

func TestSecrets(t *testing.T) {
	now := time.Now()
	cert, key, _ := NewRoot("a", now)
	_, otherKey, _ := NewRoot("b", now)
	oldCert, oldKey, _ := NewRoot("c", now.Add(-2*rootLifetime))
	type items = map[string][]byte
	type use = policy.SecretUse
	terminating := use{Purpose: policy.ForTerminating}
	originating := use{Purpose: policy.ForOriginating}
	header := use{Purpose: policy.ForHeader}
	certManager := items{"tls.crt": cert, "tls.key": key, "ca.crt": cert, "other": []byte("x")}
	for name, c := range map[string]struct {
		use   use
		items items
		want  string
	}{
		"cert-manager's, terminating": {terminating, certManager, "has chain key"},
		"cert-manager's, originating": {originating, certManager, "has chain key ca"},
		"explicit trustedCA":          {use{Purpose: policy.ForTerminating, TrustedCA: "ca.crt"}, certManager, "has chain key ca"},
		"other items":                 {use{Purpose: policy.ForTerminating, Certificate: "a", PrivateKey: "b"}, items{"a": cert, "b": key}, "has chain key"},
		"CA with a key beside it":     {originating, items{"ca.crt": append(bytes.Clone(key), cert...)}, "has ca"},
		"named item is missing":       {use{Purpose: policy.ForOriginating, TrustedCA: "a"}, certManager, `no item "a"`},
		"no key":                      {terminating, items{"tls.crt": cert}, "needs both"},
		"nothing":                     {originating, items{"a": cert}, "neither"},
		"another key":                 {terminating, items{"tls.crt": cert, "tls.key": otherKey}, "do not match"},
		"expired":                     {terminating, items{"tls.crt": oldCert, "tls.key": oldKey}, "certificate expired"},
		"expired CA":                  {originating, items{"ca.crt": oldCert}, "CA expired"},
		"invalid CA":                  {originating, items{"ca.crt": key}, "not a PEM certificate"},
		"header":                      {header, items{"a": []byte("b")}, "has value"},
		"header with a newline":       {header, items{"a": []byte("b\n")}, "trailing newline"},
		"empty header":                {header, items{"a": nil}, "must have 1 to"},
		"header of several items":     {header, certManager, "exactly one"},
	} {
		c.use.From = "shop"
		c.use.Namespace = "shop"
		c.use.Name = "s"
		s := provide(t, objects{items: c.items}, c.use, now)
		got := "has"
		for i, part := range []string{s.Chain, s.Key, s.CA, string(s.Value)} {
			if part != "" {
				got += []string{" chain", " key", " ca", " value"}[i]
			}
		}
		rejected := got == "has" && strings.Contains(s.Problem, c.want)
		if (got != c.want && !rejected) || strings.Contains(s.CA+fmt.Sprintf("%v %+v", s, s), "PRIVATE") {
			t.Errorf("%s: %s, with the problem %q; want %s", name, got, s.Problem, c.want)
		}
	}
}

func TestGrants(t *testing.T) {
	grant := func(kind, namespace, name string) []Grant {
		return []Grant{{From: []GrantEnd{{Group: "cilium.io", Kind: kind, Namespace: namespace}}, To: []GrantEnd{{Kind: "Secret", Name: name}}}}
	}
	const namespaced, clusterwide = policy.KindCilium, policy.KindCiliumClusterwide
	for name, c := range map[string]struct {
		from   string
		grants []Grant
		want   bool
	}{
		"own namespace":            {"keys", nil, true},
		"no grant":                 {"shop", nil, false},
		"all Secrets":              {"shop", grant(namespaced, "shop", ""), true},
		"this Secret":              {"shop", grant(namespaced, "shop", "s"), true},
		"another Secret":           {"shop", grant(namespaced, "shop", "t"), false},
		"another namespace":        {"shop", grant(namespaced, "web", ""), false},
		"another kind":             {"shop", grant(clusterwide, "shop", ""), false},
		"cluster-wide":             {"", grant(clusterwide, "any", "s"), true},
		"cluster-wide, no grant":   {"", nil, false},
		"cluster-wide, other kind": {"", grant(namespaced, "", ""), false},
	} {
		use := policy.SecretUse{From: c.from, Purpose: policy.ForHeader, Namespace: "keys", Name: "s"}
		s := provide(t, objects{items: map[string][]byte{"a": []byte("b")}, grants: c.grants}, use, time.Now())
		if (s.Value != nil) != c.want || strings.Contains(s.Problem, "no ReferenceGrant") == c.want {
			t.Errorf("%s: got the value %q and the problem %q", name, s.Value, s.Problem)
		}
		if absent := provide(t, objects{err: ErrNotFound, grants: c.grants}, use, time.Now()); absent.NotFound != c.want {
			t.Errorf("%s: a missing Secret is reported as %q", name, absent.Problem)
		}
	}
}

func TestOutageRevokesNothing(t *testing.T) {
	rules := []*policy.Inspection{{Terminate: policy.SecretUse{From: "a", Namespace: "a", Name: "s"}}}
	if r, err := Provide(t.Context(), objects{err: errors.New("timeout")}, "node1", rules, Request{}, time.Now()); err == nil {
		t.Errorf("got %v, want an error", r)
	}
}

func TestTenantCannotExhaustNode(t *testing.T) {
	cert, key, _ := NewRoot("east", time.Now())
	root, _ := ParseRoot(cert, key)
	public, _ := x509.MarshalPKIXPublicKey(root.pair.Leaf.PublicKey)
	rule := func(namespace string, n int) *policy.Inspection {
		return &policy.Inspection{
			Namespace: namespace, Issue: true, ServerNames: []policy.Pattern{policy.Pattern(fmt.Sprintf("%s%d.example", namespace, n))},
			Originate: policy.SecretUse{From: namespace, Purpose: policy.ForHeader, Namespace: namespace, Name: fmt.Sprint(n)},
		}
	}
	var rules []*policy.Inspection
	for n := range 5000 {
		rules = append(rules, rule("greedy", n))
	}
	o := objects{root: root, items: map[string][]byte{"a": bytes.Repeat([]byte("a"), maxHeaderValue)}}
	r, err := Provide(t.Context(), o, "node1", append(rules, rule("modest", 0)), Request{PublicKey: public}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	if text, _ := json.Marshal(r); len(text) > 2*namespaceBytes || len(r.Certificate) > 32<<10 {
		t.Errorf("the response has %d bytes, and the CA %d", len(text), len(r.Certificate))
	}
	ca, _ := x509.ParseCertificate(r.Certificate)
	if last := r.Secrets[len(r.Secrets)-1]; last.Use.From != "modest" || last.Value == nil || !Permits(ca, "modest0.example") {
		t.Errorf("the other tenant lacks its Secret or its name: %s", last.Problem)
	}
	if problem := r.Secrets[namespaceUses].Problem; !strings.Contains(problem, "at most 64") || r.CAProblem == "" {
		t.Errorf("the limits are reported as %q and %q", problem, r.CAProblem)
	}
}

func TestNodeCA(t *testing.T) {
	now := time.Now()
	newRoot := func() *Root {
		cert, key, _ := NewRoot("east", now)
		root, err := ParseRoot(cert, key)
		if err != nil {
			t.Fatal(err)
		}
		return root
	}
	root := newRoot()
	key, _ := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	public, _ := x509.MarshalPKIXPublicKey(key.Public())
	issue := func(root *Root, current []byte, at time.Time, names ...policy.Pattern) []byte {
		r, err := Provide(t.Context(), objects{root: root}, "node1", []*policy.Inspection{{Issue: true, ServerNames: names}}, Request{PublicKey: public, Current: current}, at)
		if err != nil || r.CAProblem != "" {
			t.Fatal(err, r.CAProblem)
		}
		return r.Certificate
	}
	first := issue(root, nil, now, "api.example", "eu-*.cdn.test")
	ca, _ := x509.ParseCertificate(first)

	// What a thief of the node's key could issue.
	options := x509.VerifyOptions{Roots: x509.NewCertPool(), Intermediates: x509.NewCertPool()}
	options.Roots.AppendCertsFromPEM([]byte(root.Bundle()))
	options.Intermediates.AddCert(ca)
	accepted := func(name string, at time.Time) bool {
		leaf := &x509.Certificate{DNSNames: []string{name}, NotAfter: now.Add(rootLifetime)}
		if ip := net.ParseIP(name); ip != nil {
			leaf.DNSNames = nil
			leaf.IPAddresses = []net.IP{ip}
		}
		der, _ := x509.CreateCertificate(rand.Reader, leaf, ca, key.Public(), key)
		leaf, _ = x509.ParseCertificate(der)
		options.DNSName = name
		options.CurrentTime = at
		_, err := leaf.Verify(options)
		return err == nil
	}
	for name, want := range map[string]bool{"api.example": true, "eu-1.cdn.test": true, "bank.example": false, "192.0.2.1": false, "2001:db8::1": false} {
		if accepted(name, now) != want || accepted(name, now.Add(25*time.Hour)) {
			t.Errorf("%s: want it accepted: %v, and never after a day", name, want)
		}
	}

	if !bytes.Equal(issue(root, first, now.Add(time.Hour), "api.example", "*.cdn.test"), first) {
		t.Error("a current certificate is replaced")
	}
	postdated := issue(root, nil, now.Add(48*time.Hour), "api.example")
	if bytes.Equal(issue(root, postdated, now, "api.example"), postdated) {
		t.Error("a certificate that is not valid yet is kept")
	}
	for why, next := range map[string][]byte{
		"age": issue(root, first, now.Add(renewAfter), "api.example", "*.cdn.test"), "fewer names": issue(root, first, now, "api.example"),
		"a new root": issue(newRoot(), first, now, "api.example", "*.cdn.test"),
	} {
		if bytes.Equal(next, first) {
			t.Errorf("the certificate is kept despite %s", why)
		}
	}
}
