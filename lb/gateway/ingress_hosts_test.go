package gateway

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"strings"
	"testing"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb/routing/match"
)

const acmePath = "/.well-known/acme-challenge/x-1"

// ingressesOf parses Ingresses that are separated by "|", and names them i0, i1
// and so on. "@" stands for ingress-nginx's prefix, and the line "elsewhere" moves
// one to the namespace "other".
func ingressesOf(text string) (all []*networkingv1.Ingress) {
	for i, one := range strings.Split(strings.ReplaceAll(text, "@", ingressNginx), " | ") {
		one, elsewhere := strings.CutPrefix(one, "elsewhere; ")
		ing := ingressOf(fmt.Sprint("i", i), strings.Split(one, "; ")...)
		if elsewhere {
			ing.Namespace = "other"
		}
		all = append(all, ing)
	}
	return all
}

func worldWith(t *testing.T, ingresses string) *ingressWorld {
	w := newIngressWorld(t, Config{})
	w.put(ingressService("other", "b"))
	for _, ing := range ingressesOf(ingresses) {
		w.put(ing)
	}
	return w
}

// expectPlain is expect for pairs of the form "HOST/PATH=OUTCOME" over plain HTTP.
func (w *ingressWorld) expectPlain(pairs string) {
	w.Helper()
	for pair := range strings.FieldsSeq(pairs) {
		target, outcome, _ := strings.Cut(pair, "=")
		w.expect("http://"+target, outcome)
	}
}

func TestRedirectCoversAHostsIngresses(t *testing.T) {
	const secure = "tls nope h; h Prefix /a a | "
	for name, tc := range map[string]struct{ ingresses, want string }{
		"another Ingress":   {secure + "h Prefix /b b; g Prefix /b b", "h/a=308 h/b=308 g/b=b"},
		"an older one":      {"h Prefix /b b | tls nope h; h Prefix /a a", "h/b=308"},
		"another namespace": {secure + "elsewhere; h Prefix /b b", "h/b=308"},
		"unmatched":         {secure + "g Prefix /b b", "h/x=308 g/x=404"},
		"its own opt-out":   {secure + "@ssl-redirect: false; h Prefix /b b", "h/a=308 h/b=b"},
		"the other's opt-out": {
			"@ssl-redirect: false; " + secure + "h Prefix /b b", "h/a=a h/b=308 h/x=404",
		},
		"forced is not shared": {"@force-ssl-redirect: true; h Prefix /a a | h Prefix /b b", "h/a=308 h/b=b"},
		"rule without a host":  {secure + "- Prefix /b b", "h/b=308 g/b=b"},
		"default backend":      {secure + "default b", "h/x=308 g/x=b"},
		"app-root":             {secure + "@app-root: /b; h Prefix /b b", "h/=308"},
		"wildcard rule":        {"tls nope x.h; x.h Prefix /a a | *.h Prefix /b b", "x.h/b=308 y.h/b=b"},
		"wildcard host": {
			"tls nope *.h; *.h Prefix /a a | x.h Prefix /b b; y.x.h Prefix /b b", "x.h/b=308 y.x.h/b=b",
		},
		"wildcard certificate": {
			"tls nope *.h; x.h Prefix /a a | x.h Prefix /b b; y.h Prefix /b b", "x.h/b=308 y.h/b=b",
		},
		"entry without hosts":   {"tls nope; h Prefix /a a | h Prefix /b b; g Prefix /b b", "h/b=308 g/b=b"},
		"host only in spec.tls": {"tls nope h; g Prefix /a a | h Prefix /b b", "h/b=308"},
		"closed Ingress":        {"@auth-type: basic; " + secure + "h Prefix /b b", "h/a=503 h/b=308"},
		"a canary's spec.tls":   {"h Prefix /a a | @canary: true; tls nope h; h Prefix /a b", "h/a=a"},
		"ACME solver":           {secure + "h ImplementationSpecific " + acmePath + " b", "h" + acmePath + "=b"},
	} {
		t.Run(name, func(t *testing.T) { worldWith(t, tc.ingresses).expectPlain(tc.want) })
	}
}

func TestUnsupportedProtectionClosesAHost(t *testing.T) {
	const (
		mutual   = "@auth-tls-verify-client: on; "
		snippet  = "@server-snippet: deny all; "
		verified = "@proxy-ssl-secret: shop/ca; @proxy-ssl-verify: on; @backend-protocol: HTTPS; "
	)
	for name, tc := range map[string]struct {
		ingresses, want string
		// event is part of the last Ingress's Event.
		event string
	}{
		"client certificates": {
			mutual + "h Prefix /a a | h Prefix /b b; g Prefix /b b", "h/a=503 h/b=503 g/b=b",
			"RouteClosed: Ingress shop/i0 also serves h, and its annotation " + ingressNginx + "auth-tls-verify-client",
		},
		"server-snippet":    {snippet + "h Prefix /a a | h Exact /b b", "h/b=503", "server-snippet"},
		"another namespace": {mutual + "h Prefix /a a | elsewhere; h Prefix /b b", "h/b=503", "shop/i0"},
		"broader rules": {
			mutual + "x.h Prefix /a a | *.h Prefix /b b; - Prefix /c c; default b",
			"x.h/b=503 x.h/c=503 x.h/d=503 y.h/b=b y.h/c=c y.h/d=b", "",
		},
		"wildcard": {
			mutual + "*.h Prefix /a a | *.h Prefix /b b; x.h Prefix /b b", "y.h/b=503 x.h/b=b", "*.h",
		},
		"without a host": {
			mutual + "- Prefix /a a | - Prefix /b b; h Prefix /c c", "g/b=503 h/c=c", "without a host",
		},
		"copied to a host": {
			mutual + "- Prefix /a a | @ssl-redirect: false; tls nope h; - Prefix /b b", "h/b=503", "shop/i0",
		},
		"default backend": {mutual + "h Prefix /a a | " + forAllHosts + "; default b; h Prefix /c c", "h/x=503 g/x=b", "shop/i0"},
		"ACME solver": {
			mutual + "h Prefix / a | h ImplementationSpecific " + acmePath + " b", "h" + acmePath + "=b h/x=503", "",
		},
		"verification off": {
			"@auth-tls-verify-client: off; @auth-tls-secret: shop/ca; h Prefix /a a | h Prefix /b b", "h/b=b", "",
		},
		"only for a path": {
			"@auth-type: basic; @configuration-snippet: x; h Prefix /a a | h Prefix /b b", "h/a=503 h/b=b", "",
		},
		"a canary's snippet": {"@canary: true; " + snippet + "h Prefix /a b | h Prefix /a a", "h/a=a", ""},
		"a canary's mTLS":    {"@canary: true; " + mutual + "h Prefix /a b | h Prefix /a a", "h/a=503", "shop/i0"},
		"backend verification": {
			verified + "h Prefix /a a | h Prefix /b b | @backend-protocol: HTTPS; h Prefix /c c", "h/b=b h/c=503",
			"proxy-ssl-verify",
		},
		"another load balancer": {
			mutual + "h Prefix /a a | " + ingressCilium + "host-listener-port: 8080; h Prefix /b b", "h:8080/b=b", "",
		},
	} {
		t.Run(name, func(t *testing.T) {
			w := worldWith(t, tc.ingresses)
			w.expectPlain(tc.want)
			w.expectEvent(tc.event)
		})
	}
}

func TestHostProtectionFollowsChanges(t *testing.T) {
	w := worldWith(t, "h Prefix / a | h Prefix /login b")
	first := func(text string) { w.put(ingressesOf(text)[0]) }
	w.expectPlain("h/login=b")
	first("tls nope h; h Prefix / a")
	w.expectPlain("h/login=308")
	w.expect("https://h/login", "b")
	first("@auth-tls-verify-client: on; tls nope h; h Prefix / a")
	w.expect("https://h/login", "503")
	if !slices.ContainsFunc(w.last.Events, func(e Event) bool { return e.Object.GetName() == "i1" }) {
		t.Errorf("the Ingress that was closed has no Event: %v", w.last.Events)
	}
	first("@auth-tls-verify-client: on; tls nope g; g Prefix / a")
	w.expectPlain("h/login=b")
	first("@server-snippet: x; h Prefix / a")
	w.expectPlain("h/login=503")
	w.delete(ingressOf("i0"))
	w.expectPlain("h/login=b h/=404")
	if left := w.translator.Warnings(); len(left) > 0 {
		t.Errorf("warnings are left: %v", left)
	}
}

func TestIngressThatLosesAPathHasAnEvent(t *testing.T) {
	for ingresses, event := range map[string]string{
		"h Prefix /x a | @allowlist-source-range: ::/8; h Prefix /x/ b": `PathConflict: path "/x/" of h is served by`,
		"- Exact /x a; - Exact /y a | - Exact /x b; - Exact /y b":       `path "/x" of any host (and 1 more)`,
		"h Prefix /x a | elsewhere; @use-regex: true; h Prefix /x b":    "Ingress shop/i0",
		"default a | default b":                                       "the default backend of any host",
		"default a; h Prefix /x a | default b; h Prefix /y b":         "the default backend of h",
		"default a; h Prefix /x a | default b; g Prefix /x b":         "",
		"h Prefix /x a | h Exact /x b; h Prefix /x/y b":               "",
		"h Prefix /x a | @canary: true; h Prefix /x b":                "",
		"@canary: true; h Prefix /x a | @canary: true; h Prefix /x b": "Ingress shop/i0",
	} {
		t.Run(ingresses, func(t *testing.T) {
			w := worldWith(t, ingresses)
			w.expectEvent(event)
			w.delete(ingressOf("i0"))
			if left := w.translator.Warnings(); len(left) > 0 {
				t.Errorf("warnings are left without the older Ingress: %v", left)
			}
		})
	}
}

func TestRewriteToTheSamePathImpliesNoRegex(t *testing.T) {
	for ingresses, want := range map[string]string{
		"@rewrite-target: /; h Exact / a":                             "h/=a h/admin=404",
		"@rewrite-target: /; h Exact / a; h Exact " + acmePath + " b": "h/admin=404",
		"@rewrite-target: /; h Exact / a; g Prefix /x b":              "h/admin=404 g/Xy=b",
		"@rewrite-target: /x; h Prefix /x a":                          "h/x/y=a h/xy=404",
		"@rewrite-target: /x; h ImplementationSpecific /x a":          "h/xy=a",
		"@rewrite-target: /; @use-regex: true; h Exact / a":           "h/admin=a",
		"@rewrite-target: /; h Exact / a; h Prefix /x b":              "h/admin=a h/x=b", // as in ingress-nginx
	} {
		t.Run(ingresses, func(t *testing.T) { worldWith(t, ingresses).expectPlain(want) })
	}
}

func TestUnderscoresInHeaders(t *testing.T) {
	const annotation = "causeway.io/underscores-in-headers"
	for name, tc := range map[string]struct {
		own, class string
		want       bool
	}{
		"default":            {own: "team: x"},
		"annotation":         {own: annotation + ": true", want: true},
		"malformed":          {own: annotation + ": sure"},
		"class":              {own: "team: x", class: "true", want: true},
		"overridden":         {own: annotation + ": false", class: "true"},
		"written for Cilium": {own: annotationIngressClass + ": cilium", want: true},
	} {
		t.Run(name, func(t *testing.T) {
			w := worldWith(t, tc.own+"; h Prefix / a")
			if tc.class != "" {
				w.put(ingressClassOf(ClassName, IngressControllerName, map[string]string{annotation: tc.class}))
			}
			if rule, _ := w.find("http://h/"); rule.AnyHeaderNames != tc.want {
				t.Errorf("AnyHeaderNames is %t", rule.AnyHeaderNames)
			}
		})
	}
}

// After any history, the rows, the Events and the proxy's index must be those of
// a fresh start.
func TestIncrementalIngressesEqualFresh(t *testing.T) {
	pool := ingressesOf("h Prefix / a | h Prefix /b b; default c | tls nope h; h Prefix /c c | - Prefix /b b | " +
		"@auth-tls-secret: x; h Prefix /c c | @server-snippet: x; - Prefix / a | @canary: true; h Prefix / b | " +
		"@ssl-redirect: false; tls nope h g; g Prefix / a | " +
		"@auth-tls-secret: ca; h Prefix /c c | @server-alias: g, other; h Prefix /b b | @use-regex: true; h Prefix /. a")
	w := newIngressWorld(t, Config{})
	random := rand.New(rand.NewPCG(1, 0))
	w.put(ingressReferences(t, "shop")...)
	for step := range 200 {
		ing := pool[random.IntN(len(pool))].DeepCopy()
		ing.Name = fmt.Sprint("i", random.IntN(4))
		if random.IntN(4) == 0 {
			w.delete(ing)
		} else {
			w.put(ing)
		}
		fresh := &ingressWorld{T: t, translator: New(w.translator.cfg), index: match.NewIndex()}
		for _, o := range w.translator.objects {
			fresh.translator.Put(o)
		}
		fresh.put()
		if !reflect.DeepEqual(w.translator.written, fresh.translator.written) {
			t.Fatalf("step %d: the rows differ from those of a new translator", step)
		}
		if got, want := w.translator.Warnings(), fresh.translator.Warnings(); !reflect.DeepEqual(got, want) {
			t.Fatalf("step %d: the warnings are %v, want %v", step, got, want)
		}
		for _, target := range []string{"http://h/", "http://h/b", "http://h/c", "http://g/b", "http://other/b"} {
			w.expect(target, fresh.outcome(target))
		}
	}
}

func TestLocationsThatDenyOrReturn(t *testing.T) {
	for snippet, want := range map[string]string{
		"location ~* /metrics { deny all;}": "h/metrics=403 h/b/long/METRICS/x=403 h/%6detrics=403 h/x=a h/b/long=b " +
			"g/metrics=b",
		`location ~ "^/(data|lib)/" { deny all;return 404;}`: "h/lib/x=404 h/LIB/x=a h/x/lib/x=a h/lib%2Fx=400",
		`location ~ \.php$ { access_log off;deny all;}`:      "h/b/long/x.php=403 h/x.phps=a",
		"location = / { return 302 https://example.com/;}":   "h/=302 h/x=a",
		"location =/old { return 301 /new;}":                 "h/old=301 h/old/x=a",
		"location /b { deny all;}":                           "h/b=403 h/bc=403 h/b/long/x=b",
		"location ^~ /c { return 410;}":                      "h/cd=410 h/x/c=a",

		"location /c { allow 10.0.0.0/8;deny all;}":     "h/x=503 h/b/long=503",
		"location /c { if ($a) { return 403;} }":        "h/x=503",
		"location /c { return 200 $remote_addr;}":       "h/x=503",
		"location /c { }":                               "h/x=503",
		"location /a:b { deny all;}":                    "h/x=503",
		"location ~ ^/(?!open) { deny all;}":            "h/x=503",
		"location ~ a)(b { deny all;}":                  "h/x=503",
		"location ~ /c { deny all;}; @auth-type: basic": "h/b/long/c=503 h/b/long=b",
	} {
		t.Run(snippet, func(t *testing.T) {
			worldWith(t, "h Prefix /b/long b; g Prefix / b | @server-snippet: "+snippet+"; h Prefix / a").expectPlain(want)
		})
	}
}
