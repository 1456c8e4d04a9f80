package gateway

import (
	"net/url"
	"slices"
	"strings"
	"testing"

	"causeway/lb/routing"
)

// worldWithReferences is worldWith with [ingressReferences] in both namespaces.
func worldWithReferences(t *testing.T, ingresses string) *ingressWorld {
	w := newIngressWorld(t, Config{})
	w.put(slices.Concat(ingressReferences(t, "shop"), ingressReferences(t, "other"))...)
	w.put(ingressService("other", "b"))
	for _, ing := range ingressesOf(ingresses) {
		w.put(ing)
	}
	return w
}

func TestClientCertificatesCoverAHost(t *testing.T) {
	const mutual = "@auth-tls-secret: ca; "
	for ingresses, want := range map[string]map[string]int{
		mutual + "h Prefix /a a | elsewhere; h Prefix /b b; g Prefix /b b": {"h/a": 1, "h/b": 1, "g/b": 0},
		"h Prefix /b b | " + mutual + "h Prefix /a a":                      {"h/b": 1},
		mutual + "h Prefix /a a | " + mutual + "h Prefix /b b":             {"h/b": 1},
		// Neither namespace can weaken the other's.
		mutual + "h Prefix /a a | elsewhere; " + mutual + "h Prefix /b b": {"h/a": 1, "h/b": 2},
		// Broader rules must not serve the host's other paths.
		mutual + "x.h Prefix /a a | *.h Prefix /b b; - Prefix /c c":         {"x.h/b": 1, "x.h/c": 1, "y.h/b": 0},
		mutual + "h Prefix /a a | default b; h Prefix /b b | - Prefix /c c": {"h/c": 1, "g/c": 0},
		mutual + "@server-alias: g; h Prefix /a a | h Prefix /b b":          {"g/b": 1, "g/c": 1},
		mutual + "h Prefix / a | h Exact " + acmePath + " b":                {"h" + acmePath: 0},
	} {
		t.Run(ingresses, func(t *testing.T) {
			w := worldWithReferences(t, ingresses)
			for target, checks := range want {
				rule, _ := w.find("https://" + target)
				if got := strings.Count(encoded(rule), `"clientCertificate"`); rule == nil || got != checks {
					t.Errorf("%s has %d checks, want %d: %s", target, got, checks, encoded(rule))
				}
			}
		})
	}
	t.Run("backends stay", func(t *testing.T) {
		w := worldWithReferences(t, mutual+"h Prefix /a a | default b; h Prefix /b b")
		w.expect("https://h/a", "a", "https://h/other", "b")
		w = worldWithReferences(t, mutual+"default b; h Prefix /a a")
		w.expect("https://h/other", "b", "https://g/", "404")
		w = worldWithReferences(t, mutual+"h Prefix /a a | h Prefix / b")
		w.expect("https://h/other", "b")
	})
	t.Run("the Secret goes", func(t *testing.T) {
		w := worldWithReferences(t, mutual+"h Prefix /a a | h Prefix /b b")
		w.translator.Delete(routing.ID{Kind: routing.KindSecret, Namespace: "shop", Name: "ca"})
		w.put()
		w.expect("https://h/a", "503", "https://h/b", "503")
	})
	t.Run("passthrough", func(t *testing.T) {
		w := worldWithReferences(t, mutual+"h Prefix /a a | @ssl-passthrough: true; h Prefix / b")
		w.expect("tls://h", "503")
	})
}

func TestServerSettingsCoverAHost(t *testing.T) {
	const tls = "@backend-protocol: HTTPS; "
	w := worldWithReferences(t, "@server-snippet: more_set_headers A:b;; @proxy-ssl-secret: client; @proxy-ssl-verify: on; "+
		"h Prefix /a a | "+tls+"h Prefix /b b; g Prefix /b b | elsewhere; "+tls+"h Prefix /c b")
	w.expectEvent("")
	w.expectRule("https://h/b", `{'name':'a','value':'b'}`, `'hostname':'b.shop.svc','cas'`, "clientCertificate")
	w.expectRule("https://h/c", `{'name':'a','value':'b'}`, `'hostname':'b.other.svc','cas'`, "!clientCertificate")
	w.expectRule("https://g/b", "!responseHeaders", "unverified")
}

func TestAliases(t *testing.T) {
	const www = "@from-to-www-redirect: true; "
	for ingresses, want := range map[string]string{
		"@server-alias: g, *.k; h Prefix /a a | elsewhere; h Prefix /b b":       "g/a=a g/b=b x.k/a=a g/c=404",
		"@server-alias: g; h Prefix / a | @auth-type: x; h Prefix /admin b":     "g/=a g/admin=503",
		"@server-alias: g; h Prefix / a | g Prefix /b b":                        "g/=404 g/b=b",
		"@server-alias: g; h Prefix / a | @server-alias: g; k Prefix /b b":      "g/b=a",
		"@server-alias: g; tls nope h; h Prefix /a a | h Prefix /b b":           "g/a=308 g/b=308",
		"@server-alias: g; @ssl-redirect: false; tls nope h g; h Prefix / a":    "g/=a",
		"@server-alias: g; h Prefix / a | g Exact " + acmePath + " b":           "g/=a g" + acmePath + "=b",
		"@server-alias: g; @server-snippet: x; h Prefix /a a | - Prefix / b":    "g/x=503 k/x=b",
		www + "h Prefix / a; www.g Prefix / b":                                  "www.h/x=308 g/x=308 h/x=a www.g/x=b",
		www + "h Prefix / a; www.h Prefix / b":                                  "www.h/x=b h/x=a",
		www + "h Prefix / a | www.h Prefix /b b":                                "www.h/x=404",
		www + "tls nope h www.h; h Prefix / a | www.h Exact " + acmePath + " b": "www.h/=308 www.h" + acmePath + "=b",
	} {
		t.Run(ingresses, func(t *testing.T) { worldWith(t, ingresses).expectPlain(want) })
	}
	w := worldWithReferences(t, www+"@server-alias: g; tls client h; h Prefix / a")
	w.expectRule("https://www.h/x", `'redirect':{'status':308,'hostname':'h'}`)
	_, how := w.find("https://h/")
	for _, name := range []string{"g", "www.h"} {
		if got := w.index.Certificates(how.Listener, []byte(name)); len(got) != 1 {
			t.Errorf("%s has the certificates %v", name, got)
		}
	}
	w.put(ingressOf("later", "g Prefix /b b"))
	w.expectEvent("the alias g is ignored")
}

// Aliases must neither make an Ingress too large to be stored, nor bypass it.
func TestAliasesAreBounded(t *testing.T) {
	w := newIngressWorld(t, Config{})
	w.put(ingressOf("admin", append(numbered("h Prefix /admin%d b", 300), ingressNginx+"allowlist-source-range: ::1")...))
	w.put(ingressOf("public", "h Prefix / a", ingressNginx+"server-alias: "+strings.Join(numbered("g%d", 500), ",")))
	w.expect("http://h/admin7", "b", "http://g0/admin7", "b", "http://g99/admin7", "503", "http://g100/admin7", "404")
	w.delete(ingressOf("public"))
	w.put(ingressesOf("elsewhere; h Prefix /x b; @server-alias: " + strings.Join(numbered("g%d", 100), ","))[0])
	w.expectEvent("too many rules")
	w.expect("http://h/admin7", "b", "http://g0/admin7", "b", "http://g99/admin7", "404")
}

func TestImplementationSpecificIsAStringPrefix(t *testing.T) {
	for ingresses, want := range map[string]string{
		"h ImplementationSpecific /docs a":                              "h/docs.html=a h/docs/x=a h/Docs=404 h/doc=404",
		"h ImplementationSpecific /docs/ a":                             "h/docs.html=404 h/docs/x=a",
		"h ImplementationSpecific /d a; h Prefix /docs b; h Prefix / c": "h/dx=a h/docs/x=b h/docsx=a h/x=c",
	} {
		t.Run(ingresses, func(t *testing.T) { worldWith(t, ingresses).expectPlain(want) })
	}
}

func TestRegexOfAnotherIngressWidensGuardedPaths(t *testing.T) {
	const admin = "@allowlist-source-range: ::1; h Prefix /admin a | "
	worldWith(t, admin+"@use-regex: true; h Prefix /(.*) b").expectPlain("h/ADMIN=a h/x=b")
	worldWith(t, admin+"elsewhere; @use-regex: true; h Prefix /(.*) b").expectPlain("h/ADMIN=b")
}

func TestDefaultCertificate(t *testing.T) {
	w := newIngressWorld(t, Config{})
	w.put(ingressClassOf(ClassName, IngressControllerName, map[string]string{"causeway.io/default-certificate": "shop/any"}))
	w.expectEvent("causeway.io/default-certificate cannot be used")
	w.put(ingressSecret(t, "any"), ingressSecret(t, "own"))
	for _, mode := range []string{"shared", "dedicated"} {
		ing := ingressOf("web", ingressCilium+"loadbalancer-mode: "+mode, "tls own g", "tls - h", "h Prefix / a")
		ing.Spec.TLS[1].SecretName = ""
		w.put(ing)
		w.expectEvent("")
		_, how := w.find("https://h/")
		for host, want := range map[string]string{"h": "any", "g": "own"} {
			if got := w.index.Certificates(how.Listener, []byte(host)); len(got) == 0 || got[0].Name != want {
				t.Errorf("%s: %s has the certificates %v, want %s first", mode, host, got, want)
			}
		}
	}
	key := routing.Key{Table: routing.Certificates, ID: routing.ID{Kind: routing.KindSecret, Namespace: "shop", Name: "any"}}
	if w.translator.written[key].Certificate == nil {
		t.Error("the default certificate has no row")
	}
}

func TestSolverIsServedOnADedicatedLoadBalancer(t *testing.T) {
	const dedicated = ingressCilium + "loadbalancer-mode: dedicated; tls nope h; h Prefix / a | "
	for solver, want := range map[string]string{
		"h ImplementationSpecific " + acmePath + " b":            "b",
		"elsewhere; h ImplementationSpecific " + acmePath + " b": "a",
		"h Prefix /x b; h Exact " + acmePath + " b":              "a",
	} {
		w := worldWith(t, dedicated+solver)
		all, _ := w.index.Explain("GET", &url.URL{Scheme: "http", Host: "h", Path: acmePath}, nil)
		got := ""
		for _, how := range all {
			if how.Gateway.ID.Name == "i0" && how.Entry != nil {
				got = how.Entry.Rule.Backends[0].Service.Name
			}
		}
		if got != want {
			t.Errorf("%s: the dedicated load balancer sends the challenge to %q, want %s", solver, got, want)
		}
	}
}
