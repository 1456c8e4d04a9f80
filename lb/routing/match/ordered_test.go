package match

import (
	"strings"
	"testing"

	"causeway/lb/routing"
)

func expectServed(t *testing.T, x *Index, results map[string]string) {
	t.Helper()
	for request, want := range results {
		if got := served(t, x, request); got != want {
			t.Errorf("%s: got %s, want %s", request, got, want)
		}
	}
}

func TestOrderedRoutes(t *testing.T) {
	in := func(domains, name string, m routing.Match) routing.Rule {
		r := rule(name, m)
		r.Domains = strings.Fields(domains)
		return r
	}
	header := func(f routing.FieldMatch) routing.Match {
		return routing.Match{Path: "/h", Headers: []routing.FieldMatch{f}}
	}
	row := route(routing.KindEnvoyConfig, "a", 1, "",
		in("*", "any", path(routing.StringPrefix, "/any")),
		in("www.*", "prefix", routing.Match{}), in("www.shop.*", "longer-prefix", routing.Match{}),
		in("*.test", "suffix", routing.Match{}), in("*-api.shop.test", "longer-suffix", routing.Match{}),
		in("shop.test shop.test:80", "first", path(routing.StringPrefix, "/a")),
		in("shop.test shop.test:80", "second", path(routing.Exact, "/a/b")),
		in("shop.test", "exact", path(routing.Exact, "/e")),
		in("shop.test", "element", path(routing.Prefix, "/p")),
		in("shop.test", "absent", header(routing.FieldMatch{Name: "x", Absent: true})),
		in("shop.test", "other", header(routing.FieldMatch{Name: "x", Value: "v[0-9]", Regex: true, Invert: true})),
		in("shop.test", "query", header(routing.FieldMatch{Name: ":path", Value: "/h?q=1"})),
	)
	row.Ordered = true
	for i := range row.Rules {
		row.Rules[i].Host = "(no host)" // Stored rows may have one, which must not count.
	}
	x := newEdge(row)
	expectServed(t, x, map[string]string{
		"GET shop.test/a/b": "first", "GET SHOP.test:80/ab": "first", "GET shop.test/any": "first",
		"GET shop.test/e": "exact", "GET shop.test/e/": "404",
		"GET shop.test/p/x": "element", "GET shop.test/px": "404",
		"GET shop.test/h": "absent", "GET shop.test/h X=": "other", "GET shop.test/h X=v1": "404",
		"GET shop.test/h?q=1 X=v1": "query",
		"GET www.shop.test/":       "suffix",
		"GET v1-api.shop.test/":    "longer-suffix", "GET -api.shop.test/": "suffix",
		"GET www.shop.example/": "longer-prefix", "GET www.example/": "prefix",
		"GET shop.test:30080/any": "any", "GET example/": "404",
	})

	x.Apply(routing.Change{Gone: &routing.Key{Table: routing.Routes, ID: row.ID}})
	if len(x.tables) > 0 {
		t.Errorf("the deleted route still takes memory: %v", x.tables)
	}
}

func TestStringPrefixesRankByLength(t *testing.T) {
	const s = routing.StringPrefix
	expectServed(t, newEdge(route(routing.KindIngress, "a", 1, "",
		rule("root", path(s, "/")), rule("docs", path(s, "/docs")), rule("folder", path(s, "/docs/")),
		rule("element", path(routing.Prefix, "/docs/api")), rule("version", path(s, "/docs/api/v")),
		rule("exact", path(routing.Exact, "/docs.txt")), rule("hidden", path(s, "/.")),
		rule("pattern", path(routing.RegexPrefix, "/docs[0-9]")),
	)), map[string]string{
		"GET a/": "root", "GET a/doc": "root", "GET a/docs": "docs", "GET a/docs.html": "docs", "GET a/docs/": "folder",
		"GET a/docs/apis": "folder", "GET a/docs/api": "element", "GET a/docs/api/v2": "version",
		"GET a/docs.txt": "exact", "GET a/.git": "hidden", "GET a/docs2": "pattern",
	})
}

func TestUnknownMatchTypeSelectsNothing(t *testing.T) {
	future := rule("future", path("glob", "/"))
	open := rule("open", path(routing.Prefix, "/open"))
	expectServed(t, newEdge(route(routing.KindHTTPRoute, "a", 1, "", future, open)),
		map[string]string{"GET a/": "404", "GET a/open": "open"})

	future.Filters = []routing.Filter{{Sources: &routing.Sources{}}}
	x := newEdge(route(routing.KindHTTPRoute, "a", 1, "", future, open))
	r, _ := Parse([]byte("GET"), []byte("a"), []byte("/open"), noHeaders{})
	if found, _ := x.Find(x.Listener(Port{edge, 80}, nil), &r); found.Entry.Rule.Closed == nil {
		t.Error("a request that an unknown match may restrict reaches an open rule")
	}
}

func TestEnvoyPathEdits(t *testing.T) {
	swap := func(value string) routing.PathEdit { return routing.PathEdit{Prefix: true, Value: value} }
	for _, tc := range []struct {
		match      routing.Match
		edit       routing.PathEdit
		sent, want string // "" for a rejection
	}{
		{path(routing.StringPrefix, "/a"), swap("/"), "/a/b", "//b"},
		{path(routing.StringPrefix, "/a/"), swap("/v2"), "/a/b", "/v2b"},
		{path(routing.StringPrefix, "/a/"), swap("/v2/"), "/a//b", "/v2//b"},
		{path(routing.StringPrefix, "/"), swap("/v2/"), "/a", "/v2/a"},
		{path(routing.StringPrefix, "/a"), swap("/static/"), "/a../secret", ""},
		{path(routing.Prefix, "/a"), swap("/b/"), "/a/c", "/b//c"},
		{path(routing.Exact, "/a"), swap("/b/"), "/a", "/b/"},
		{path(routing.Regex, "/a.*"), swap("/b"), "/a/c", "/b"},
		{routing.Match{}, routing.PathEdit{Pattern: "one", Value: "two"}, "/one/x/one", "/two/x/two"},
		{routing.Match{}, routing.PathEdit{Pattern: "^/s/([^/]+)(/.*)?$", Value: "$2/i/$1$7"}, "/s/a/b", "/b/i/a"},
		{routing.Match{}, routing.PathEdit{Pattern: "x", Value: "y"}, "/a", "/a"},
		{routing.Match{}, routing.PathEdit{Pattern: "x"}, "/a/.x./b", ""},
		{routing.Match{}, routing.PathEdit{Pattern: "a", Value: strings.Repeat("b", maxGrowth)}, "/aa", ""},
	} {
		e := compile(&routing.Route{Ordered: true, Rules: []routing.Rule{rule("", tc.match)}}).entries[0]
		if got, _ := e.EditPath(nil, []byte(tc.sent), &tc.edit); string(got) != tc.want {
			t.Errorf("%.20s under %q: got %.40q, want %q", tc.sent, tc.match.Path, got, tc.want)
		}
	}
}

// Whether or not a backend merges slashes, it must not get the strict rules' paths
// by way of the open ones.
func FuzzRepeatedSlashes(f *testing.F) {
	to := func(port string, m routing.Match, filters ...routing.Filter) routing.Rule {
		r := rule(port, m)
		r.Backends = []routing.Backend{{Port: port}}
		r.Filters = filters
		return r
	}
	strip := routing.PathEdit{Prefix: true, Value: "/"}
	rewriting := to("rewriting", path(routing.Prefix, "/r"), routing.Filter{Rewrite: &routing.Rewrite{Path: &strip}})
	rewriting.Matches = append(rewriting.Matches, path(routing.Exact, "/r/a/"))
	x := newEdge(route(routing.KindHTTPRoute, "a", 1, "", to("open", path(routing.Prefix, "/")), rewriting,
		to("strict", path(routing.Prefix, "/a/b")), to("strict", path(routing.Regex, "/f/.*/x"))))
	find := func(target string) (Request, Result, error) {
		r, err := Parse([]byte("GET"), []byte("a"), []byte(target), noHeaders{})
		if err != nil {
			return r, Result{}, err
		}
		found, err := x.Find(x.Listener(Port{edge, 80}, nil), &r)
		return r, found, err
	}
	for target, keeps := range map[string]bool{
		"/c//d": true, "//c": true, "/a/b//c": true, "/r//c": true, "/r/a///": true,
		"/a//b": false, "//h/a/b": false, "///h//a;p/b": false, "/f//x": false, "/c//./d": false,
	} {
		if _, found, err := find(target); err != nil || found.KeepsSlashes != keeps {
			f.Errorf("%s: got %t, %v; want %t", target, found.KeepsSlashes, err, keeps)
		}
		f.Add(target)
	}
	f.Fuzz(func(t *testing.T, target string) {
		r, found, err := find(target)
		if err != nil || !found.KeepsSlashes {
			return
		}
		found.Entry.EditPath(nil, r.Unmerged, &strip)
		merged, _ := Normalize(r.Unmerged)
		if string(merged) != string(r.Path) || (found.Entry.Rule.Name == "open" && whole("/f/.*/x").Match(r.Unmerged)) {
			t.Errorf("%q is matched as %q and forwarded as %q", target, r.Path, r.Unmerged)
		}
	})
}
