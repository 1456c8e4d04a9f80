package inspection

import (
	"bytes"
	"crypto/x509"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"causeway/policy"
)

// node asks for its keys as an agent does.
type node struct {
	*testing.T
	objects objects
	request Request
}

func newNode(t *testing.T) *node {
	cert, key, _ := NewRoot("east", time.Now())
	root, err := ParseRoot(cert, key)
	if err != nil {
		t.Fatal(err)
	}
	public, _ := x509.MarshalPKIXPublicKey(root.pair.Leaf.PublicKey)
	systemBundle := bytes.Repeat(cert, 215<<10/len(cert))
	return &node{t, objects{root: root, items: map[string][]byte{"ca.crt": systemBundle}}, Request{PublicKey: public}}
}

func (n *node) keys(rules ...*policy.Inspection) Response {
	n.Helper()
	r, err := Provide(n.Context(), n.objects, "node1", rules, n.request, time.Now())
	if err != nil {
		n.Fatal(err)
	}
	n.request.Current, n.request.Held = r.Certificate, r.Held()
	return r
}

func (n *node) ca(rules ...*policy.Inspection) *x509.Certificate {
	n.Helper()
	ca, err := x509.ParseCertificate(n.keys(rules...).Certificate)
	if err != nil {
		n.Fatal(err)
	}
	return ca
}

func TestSecretBudgetRejectsTheNewcomer(t *testing.T) {
	n := newNode(t)
	rejected := func(secrets string) (names string) {
		var rules []*policy.Inspection
		for name := range strings.FieldsSeq(secrets) {
			rules = append(rules, &policy.Inspection{
				Originate: policy.SecretUse{From: "shop", Purpose: policy.ForOriginating, Namespace: "shop", Name: name},
			})
		}
		for _, s := range n.keys(rules...).Secrets {
			if s.Problem != "" {
				names += s.Use.Name
			}
		}
		return names
	}
	for _, step := range []struct{ secrets, want string }{
		{"w x y z", ""}, {"a w x y z", "a"}, {"a w x y z", "a"}, {"a x y z", ""}, {"a w x y z", "w"},
	} {
		if got := rejected(step.secrets); got != step.want {
			t.Errorf("of the bundles %s, %q is rejected; want %q", step.secrets, got, step.want)
		}
	}
}

func issuing(names ...policy.Pattern) *policy.Inspection {
	return &policy.Inspection{Namespace: "shop", Issue: true, ServerNames: names}
}

func TestNameBudgetRejectsTheNewcomer(t *testing.T) {
	n := newNode(t)
	var many []policy.Pattern
	for i := range 2000 {
		many = append(many, policy.Pattern(fmt.Sprintf("a%d.example", i)))
	}
	n.keys(issuing("old.example"))
	if ca := n.ca(issuing(many...), issuing("old.example")); !Permits(ca, "old.example") || !Permits(ca, "a0.example") {
		t.Error("the CA has lost the older policy's name, or has none of the new ones")
	}
}

func TestCAIsUnconstrainedOnlyWhileARuleNeedsThat(t *testing.T) {
	n := newNode(t)
	named := issuing("api.example")
	unnamed := &policy.Inspection{Issue: true, AnyName: true}
	for i, rules := range [][]*policy.Inspection{{named}, {named, unnamed}, {unnamed}, {named}} {
		ca := n.ca(rules...)
		want := slices.Contains(rules, unnamed)
		if Permits(ca, "bank.example") != want || Permits(ca, AnyName) != want || !Permits(ca, "api.example") {
			t.Errorf("step %d: the CA is limited to %q", i, ca.PermittedDNSDomains)
		}
		if len(ca.ExcludedIPRanges) != 2 {
			t.Errorf("step %d: the CA excludes only %v", i, ca.ExcludedIPRanges)
		}
	}
}

func TestCommonNameCountsOnlyWithoutDNSNames(t *testing.T) {
	for _, c := range []struct {
		common string
		sans   []string
		want   bool
	}{
		{"api.example", nil, true}, {"*.example", nil, true}, {"www.example", nil, false}, {"", nil, false},
		{"api.example", []string{"www.example"}, false}, {"www.example", []string{"api.example"}, true},
	} {
		leaf := &x509.Certificate{DNSNames: c.sans}
		leaf.Subject.CommonName = c.common
		if Covers(leaf, "api.example") != c.want {
			t.Errorf("%+v: got the opposite", c)
		}
	}
}
