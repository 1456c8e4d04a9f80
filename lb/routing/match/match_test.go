package match

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/netip"
	"net/url"
	"strings"
	"testing"

	"causeway/internal/l4"
	"causeway/lb/routing"
)

var (
	edge = routing.ID{Kind: routing.KindGateway, Namespace: "infra", Name: "edge"}
	web  = routing.ListenerKey{Of: edge, Name: "web"}
)

func newEdge(routes ...*routing.Route) *Index {
	x := NewIndex()
	x.Apply(routing.Change{Gateway: &routing.Gateway{ID: edge, Addresses: []netip.Addr{netip.MustParseAddr("192.0.2.1")}, Ports: []routing.Port{{Protocol: l4.TCP, Number: 80, NodePort: 30080}}}})
	x.Apply(routing.Change{Listeners: &routing.Listeners{ID: edge, Gateway: edge, Listeners: []routing.Listener{
		{Name: "web", Protocol: routing.HTTP, Port: 80},
		{Name: "isolated", Protocol: routing.HTTP, Port: 80, Hostname: "*.isolated.test"},
	}}})
	for _, r := range routes {
		x.Apply(routing.Change{Route: r})
	}
	return x
}

func route(kind, name string, created int64, host string, rules ...routing.Rule) *routing.Route {
	r := &routing.Route{ID: routing.ID{Kind: kind, Namespace: "shop", Name: name}, Created: created, Parents: []routing.Parent{{Listener: web}}, Rules: rules}
	if host != "" {
		r.Parents[0].Hostnames = []string{host}
	}
	return r
}

func rule(name string, m routing.Match) routing.Rule {
	return routing.Rule{Name: name, Matches: []routing.Match{m}}
}

func path(t routing.MatchType, p string) routing.Match { return routing.Match{PathType: t, Path: p} }

// served returns the rule's name or the status for "METHOD URL [HEADER=VALUE]".
func served(t *testing.T, x *Index, request string) string {
	t.Helper()
	words := strings.Fields(request)
	u, err := url.Parse("http://" + words[1])
	if err != nil {
		t.Fatal(err)
	}
	header := http.Header{}
	for _, h := range words[2:] {
		name, value, _ := strings.Cut(h, "=")
		header.Add(name, value)
	}
	all, err := x.Explain(words[0], u, header)
	if err != nil || len(all) != 1 {
		t.Fatalf("%s: %v, %v", request, all, err)
	}
	switch e := all[0]; {
	case e.Entry == nil:
		return fmt.Sprint(e.Status)
	case e.Canary != nil:
		return e.Entry.Rule.Name + "+" + e.Canary.Name
	default:
		return e.Entry.Rule.Name
	}
}

func TestPrecedence(t *testing.T) {
	const h, call = routing.KindHTTPRoute, " Content-Type=application/grpc+proto"
	version := []routing.FieldMatch{{Name: "version", Value: "v[0-9]", Regex: true}}
	thief := route(routing.KindIngress, "thief", 1, "", routing.Rule{Name: "thief", Host: "in.test", Canary: &routing.Canary{}, Matches: []routing.Match{path(routing.Prefix, "/long/er")}})
	thief.ID.Namespace = "other"
	x := newEdge(thief,
		route(h, "a", 2, "shop.test",
			rule("root", path(routing.Prefix, "/")), rule("api", path(routing.Prefix, "/api/")), rule("exact", path(routing.Exact, "/api")),
			rule("regex", path(routing.Regex, "/api/[0-9]+")), rule("young", path(routing.Prefix, "/tie")),
			rule("method", routing.Match{Path: "/api", Method: "POST"}), rule("header", routing.Match{Path: "/api", Headers: version}),
			rule("query", routing.Match{Path: "/api", Query: []routing.FieldMatch{{Name: "a b", Value: "c/d"}}})),
		route(h, "b", 1, "shop.test", rule("old", path(routing.Prefix, "/tie"))),
		route(h, "wild", 1, "*.wide.test", rule("wild", path(routing.Prefix, "/"))),
		route(h, "narrow", 2, "*.a.wide.test", rule("narrow", path(routing.Prefix, "/only"))),
		route(h, "any", 1, "", rule("any", path(routing.Prefix, "/any"))),
		route(routing.KindGRPCRoute, "g", 1, "grpc.test",
			rule("by-method", routing.Match{GRPC: &routing.GRPCMatch{Method: "Get"}}), rule("by-service", routing.Match{GRPC: &routing.GRPCMatch{Service: "a.B"}}),
			rule("by-both", routing.Match{GRPC: &routing.GRPCMatch{Service: "a.B", Method: "Put"}})),
		route(routing.KindIngress, "i", 2, "",
			routing.Rule{Name: "one-label", Host: "*.in.test"}, routing.Rule{Name: "default", Host: "in.test", Default: true},
			routing.Rule{Name: "nginx", Host: "in.test", Matches: []routing.Match{path(routing.RegexPrefix, "/lo.")}},
			routing.Rule{Name: "longer", Host: "in.test", Matches: []routing.Match{path(routing.Prefix, "/long/er")}}),
		route(routing.KindIngress, "c", 1, "", routing.Rule{Name: "canary", Host: "*.in.test", Canary: &routing.Canary{}}),
	)
	for request, want := range map[string]string{
		"GET shop.test/":                           "root",
		"GET SHOP.test.:80/apis":                   "root",
		"GET shop.test:30080/api":                  "exact",
		"GET shop.test/api/":                       "api",
		"GET shop.test/api/12":                     "regex",
		"GET shop.test/api/12/x":                   "api",
		"POST shop.test/api/x Version=v1":          "method",
		"GET shop.test/api/x?a+b=c%2Fd Version=v1": "header",
		"GET shop.test/api/x?a+b=c%2Fd Version=v":  "query",
		"GET shop.test/api/x?a+b=e&a+b=c/d":        "api",
		"GET shop.test/tie":                        "old",
		"GET shop.test/any":                        "root",
		"GET b.a.wide.test/only":                   "narrow",
		"GET b.a.wide.test/other":                  "wild",
		"GET wide.test/":                           "404",
		"GET wide.test/any":                        "any",
		"GET a.isolated.test/any":                  "404",
		"POST grpc.test/a.B/Put" + call:            "by-both",
		"POST grpc.test/a.B/Get" + call:            "by-service",
		"POST grpc.test/c.D/Get" + call:            "by-method",
		"POST grpc.test/c.D/Put" + call:            "404",
		"GET a.in.test/":                           "one-label+canary",
		"GET a.b.in.test/":                         "404",
		"GET in.test/LONGest":                      "nginx",
		"GET in.test/long/er":                      "longer",
		"GET in.test/any":                          "any",
		"GET in.test/else":                         "default",
		"GET shop.test/x/..//%61pi/./y":            "api",
		"GET shop.test/api/a%2Fb;c":                "api",
		"GET shop.test/api%2Fy":                    "400",
		"GET shop.test/api;x/y":                    "400",
		"GET shop.test/api/..;/y":                  "400",
		"GET shop.test/api/a%2f..%5cy":             "400",
	} {
		if got := served(t, x, request); got != want {
			t.Errorf("%s: got %s, want %s", request, got, want)
		}
	}
}

func TestGRPCRouteTakesOnlyCalls(t *testing.T) {
	for _, m := range []routing.GRPCMatch{{}, {Service: "a.B"}, {Method: "Get"}, {Service: "a.B", Method: "Get"}, {Service: "a.*", Regex: true}} {
		for grpcAge := range int64(3) {
			x := newEdge(
				route(routing.KindHTTPRoute, "app", 1, "app.test", rule("pages", path(routing.Prefix, "/"))),
				route(routing.KindGRPCRoute, "app", grpcAge, "app.test", rule("calls", routing.Match{GRPC: &m})))

			for request, want := range map[string]string{
				"GET app.test/a.B/Get":                                               "pages",
				"GET app.test/a.B/Get Content-Type=application/grpc":                 "pages",
				"POST app.test/a.B/Get Content-Type=application/json":                "pages",
				"OPTIONS app.test/a.B/Get":                                           "pages",
				"POST app.test/a.B/Get Content-Type=application/grpc":                "calls",
				"POST app.test/a.B/Get Content-Type=application/grpc-web-text":       "calls",
				"OPTIONS app.test/a.B/Get Access-Control-Request-Headers=x-grpc-web": "calls",
			} {
				if got := served(t, x, request); got != want {
					t.Errorf("%+v of age %d: %s takes the %s, want the %s", m, grpcAge, request, got, want)
				}
			}
		}
	}
}

func TestNormalize(t *testing.T) {
	for sent, want := range map[string]string{
		"/": "/", "/a/b/": "/a/b/", "//a///b": "/a/b", "/a/./b/../c": "/a/c", "/../../a": "/a", "/a/..": "/", "/a/b/.": "/a/b/",
		"/.well-known/a": "/.well-known/a", "/%2e%2E/%7euser": "/~user", "/a%2fb%c3%a4": "/a%2Fb%C3%A4", "/%252e": "/%252e",
		"": "", "*": "", "/%": "", "/%4": "", "/%zz": "", "/%00": "", "/a#b": "",
	} {
		if got, err := Normalize([]byte(sent)); string(got) != want || (err != nil) != (want == "") {
			t.Errorf("%q: got %q, %v; want %q", sent, got, err, want)
		}
	}
}

func FuzzNormalize(f *testing.F) {
	f.Add("/a/%2e./b//c%2f;d")
	f.Fuzz(func(t *testing.T, sent string) {
		once, err := Normalize([]byte(sent))
		if err != nil {
			return
		}
		twice, err := Normalize(once)
		if text := string(once) + "/"; err != nil || string(twice) != string(once) || strings.Contains(text, "/../") || strings.Contains(text, "/./") {
			t.Errorf("%q became %q, then %q, %v", sent, once, twice, err)
		}
	})
}

func TestHostname(t *testing.T) {
	for sent, want := range map[string]string{
		"a.test": "a.test", "A.Test.:443": "a.test", "[::1]": "[::1]", "[::1]:80": "[::1]", "": "",
		"a.test:x": "!", "a.test/b": "!", "a@b": "!", ".a.test": "!", "a.test..": "!", "a:1:2": "!", strings.Repeat("a", 254): "!",
	} {
		if got, ok := Hostname([]byte(sent)); ok == (want == "!") || (ok && string(got) != want) {
			t.Errorf("%q: got %q, %v; want %q", sent, got, ok, want)
		}
	}
}

// After any history, an index agrees with one that was given only the result.
func TestHistoryDoesNotMatter(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	hosts := []string{"", "a.test", "*.test"}
	paths := []string{"/", "/a", "/a/b"}
	types := []routing.MatchType{routing.Exact, routing.Prefix, routing.Regex}
	x := newEdge()
	current := map[string]*routing.Route{}
	for step := range 300 {
		name := fmt.Sprint(random.IntN(6))
		r := route(routing.KindHTTPRoute, name, random.Int64N(2), hosts[random.IntN(3)], rule(name, path(types[random.IntN(3)], paths[random.IntN(3)])))
		if random.IntN(4) == 0 {
			delete(current, name)
			x.Apply(routing.Change{Gone: &routing.Key{Table: routing.Routes, ID: r.ID}})
		} else {
			current[name] = r
			x.Apply(routing.Change{Route: r})
		}
		fresh := newEdge()
		for _, r := range current {
			fresh.Apply(routing.Change{Route: r})
		}
		for _, request := range []string{"GET a.test/a", "GET b.test/a/b", "GET other/"} {
			if got, want := served(t, x, request), served(t, fresh, request); got != want {
				t.Fatalf("step %d, %s: got %s, want %s", step, request, got, want)
			}
		}
	}
	for _, r := range current {
		x.Apply(routing.Change{Gone: &routing.Key{Table: routing.Routes, ID: r.ID}})
	}
	if len(x.tables)+len(x.parents) > 0 {
		t.Errorf("deleted routes still take memory: %v, %v", x.tables, x.parents)
	}
}

// A backend must not serve a stricter rule's path to a request that matched "/".
func TestNoSpellingBypassesARule(t *testing.T) {
	rules := []routing.Rule{rule("open", path(routing.Prefix, "/"))}
	for _, p := range []string{"/api/admin", "/jobs:purge", "/caf%C3%A9", "/thé", "/a%3Ab"} {
		rules = append(rules, rule("strict", path(routing.Prefix, p)))
	}
	x := newEdge(route(routing.KindIngress, "a", 1, "", rules...))
	l := x.Listener(Port{edge, 80}, nil)
	for target, want := range map[string]string{
		"/api;%2Fx/admin": "ambiguous path", "/api;x/y%2F..%2Fadmin": "ambiguous path", "/api%2Fadmin": "ambiguous path", "/api;v=1/admin": "ambiguous path",
		"/jobs%3Apurge": "ambiguous path", "/café": "strict", "/th%c3%a9": "strict", "/a%3Ab": "strict",
		"/users/a%40b;v=1/c%2Fd": "open", "/api/admin/a%3Ab": "strict",
	} {
		r, _ := Parse([]byte("GET"), []byte("a.test"), []byte(target), noHeaders{})
		found, err := x.Find(l, &r)
		got := found.Entry.Rule.Name
		if err != nil {
			got = err.Error()
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", target, got, want)
		}
	}
}
