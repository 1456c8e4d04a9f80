package svid

import (
	"crypto/x509"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/spiffe/go-spiffe/v2/spiffeid"
)

func TestGranularityShapesIDAndCommonName(t *testing.T) {
	pod := Pod{Namespace: "shop", Name: "web-0", ServiceAccount: "web"}
	for granularity, want := range map[Granularity][2]string{
		"":           {"/ns/shop/sa/web", "east.mesh:shop:web"},
		PerNamespace: {"/ns/shop", "east.mesh:shop"},
		PerPod:       {"/ns/shop/sa/web/pod/web-0", "east.mesh:shop:web:web-0"},
	} {
		issuer := newCluster(t, nil).issuers[0]
		issuer.cfg.Granularity = granularity
		leaf := must(issuer.Sign(t.Context(), pod, csrFor(newKey())))[0]
		if got := [2]string{leaf.URIs[0].Path, leaf.Subject.CommonName}; got != want || len(leaf.DNSNames) > 0 {
			t.Errorf("%q: got %q and DNS names %q, want %q", granularity, got, leaf.DNSNames, want)
		}
		for _, namespace := range []string{"shop/sa/admin", "shop:admin", "..", ""} {
			_, err := issuer.ID(Pod{Namespace: namespace, Name: "a", ServiceAccount: "b"})
			if !errors.Is(err, ErrDenied) {
				t.Errorf("%q: namespace %q: got %v, want a denial", granularity, namespace, err)
			}
		}
	}
}

func TestLongCommonNamesStayDistinct(t *testing.T) {
	domain := spiffeid.RequireTrustDomainFromString(testDomain)
	seen := map[string]bool{}
	for n := 1; n <= 253; n++ {
		name := commonName(must(idOf(domain, Pod{Namespace: "shop", ServiceAccount: strings.Repeat("a", n)})))
		if len(name) > 64 || seen[name] || !strings.HasPrefix(name, "east.mesh:shop:a") {
			t.Fatalf("a ServiceAccount of %d bytes has the common name %q", n, name)
		}
		seen[name] = true
	}
}

func TestCheckTrustDomain(t *testing.T) {
	for name, valid := range map[string]bool{
		"prod.example.org": true, "corp": true,
		"": false, "Prod": false, "spiffe://corp": false, "corp/a": false, "corp.": false, "a..b": false,
		strings.Repeat("a", 256): false,
	} {
		if err := CheckTrustDomain(name); (err == nil) != valid {
			t.Errorf("%q: %v", name, err)
		}
	}
}

type fixedNames []string

func (n fixedNames) NamesOf(_, _, _ string) ([]string, error) { return n, nil }
func (n fixedNames) NamesOnNode(string) map[string][]string   { return map[string][]string{"uid": n} }

func TestDNSNamesComeFromTheIssuerNotTheCSR(t *testing.T) {
	issuer := newCluster(t, nil).issuers[0]
	want := []string{"web.shop.svc.cluster.local", "web.shop.svc"}
	issuer.cfg.Names = fixedNames(want)
	got := must(issuer.Sign(t.Context(), web, csrFor(newKey())))[0].DNSNames
	if digests, _ := issuer.namesOnNode("node1"); !slices.Equal(got, want) || digests["uid"] != NamesDigest(got) {
		t.Errorf("got %q, want %q with a matching digest", got, want)
	}
}

func TestNameConstraintsOmitOnlyTheForbiddenNames(t *testing.T) {
	const local, short, set = "db.shop.svc.cluster.local", "db.shop.svc", "db.shop.svc.clusterset.local"
	type change = func(*x509.Certificate)
	permit := func(d ...string) change { return func(c *x509.Certificate) { c.PermittedDNSDomains = d } }
	exclude := func(d ...string) change { return func(c *x509.Certificate) { c.ExcludedDNSDomains = d } }
	for name, test := range map[string]struct {
		root, own change
		want      []string
		omitted   string
	}{
		"none":            {permit(), permit(), []string{local, short, set}, ""},
		"intermediate":    {permit(), permit("Cluster.Local", "svc"), []string{local, short}, set},
		"root":            {permit(".local"), permit(), []string{local, set}, short},
		"excluded":        {exclude(set), exclude("." + local), []string{local, short}, set},
		"part of a label": {permit("set.local"), permit(), nil, local},
	} {
		root := newTestCA(nil, newKey(), test.root)
		pair := newTestCA(root, newKey(), test.own).under(root)
		pair.Roots += newTestCA(nil, newKey(), permit("unrelated.example")).pem()
		c := newCluster(t, &pair)
		c.issuers[0].cfg.Names = fixedNames{local, short, set}
		chain := must(c.sign())
		if _, err := c.published().Verify(chain); err != nil || !slices.Equal(chain[0].DNSNames, test.want) {
			t.Errorf("%s: got %q, %v, want %q", name, chain[0].DNSNames, err, test.want)
		}
		// With another digest, the agent would reissue the SVID at each poll.
		digests, omitted := c.issuers[0].namesOnNode("node1")
		if digests["uid"] != NamesDigest(test.want) || omitted["uid"] != test.omitted {
			t.Errorf("%s: the digest is wrong, or %q is reported instead of %q", name, omitted, test.omitted)
		}
	}
}

func TestFederationIsSentOnlyWhenItChanges(t *testing.T) {
	var cache federationCache
	for i, step := range []struct {
		domain string
		sent   bool
	}{{"a.example", true}, {"a.example", false}, {"b.example", true}} {
		known := cache.load()
		digest, data := encodeFederation(&Federation{Foreign: []ForeignDomain{{Name: step.domain}}}, known.digest)
		got := must(cache.update(known, &GetTrustResponse{Federation: data, FederationDigest: digest}))
		if (data != nil) != step.sent || got.Foreign[0].Name != step.domain {
			t.Errorf("step %d: sent %q, got %+v", i, data, got)
		}
	}
}
