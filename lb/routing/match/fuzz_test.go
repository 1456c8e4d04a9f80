package match

import (
	"bytes"
	"net/netip"
	"net/url"
	"strings"
	"testing"

	"causeway/lb/routing"
)

// sameValue is a request whose headers all have one value.
type sameValue []byte

func (v sameValue) Field(string) []byte { return v }

func FuzzRequest(f *testing.F) {
	f.Add("Shop.test.:80", "/a?b=%41+c&b=2&c", "192.0.2.1, [2001:db8::1]:80,10.0.0.2")
	f.Add("[::1]", "/?%62", "unknown, ::ffff:10.0.0.3,")
	g := &routing.Gateway{}
	g.TrustedProxies = []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	f.Fuzz(func(t *testing.T, authority, target, forwarded string) {
		if r, err := Parse([]byte("GET"), []byte(authority), []byte(target), nil); err == nil {
			if again, _ := Hostname(r.Host); !bytes.Equal(again, r.Host) || bytes.ContainsAny(r.Host, "/@\\ \r\n") {
				t.Errorf("%q has the host %q", authority, r.Host)
			}
			if query, err := url.ParseQuery(string(r.Query)); err == nil && query.Get("b") != string(r.Parameter("b")) {
				t.Errorf("b is %q, but %q for net/url", r.Parameter("b"), query.Get("b"))
			}
		}
		o := Origin{Address: netip.MustParseAddr("10.0.0.1"), Chain: "10.0.0.1"}
		o.Trace(g, &Listener{}, sameValue(forwarded))
		for i, hop := range strings.Split(o.Chain, ", ") {
			if a, _ := netip.ParseAddr(hop); (i == 0 && a != o.Address) || (i > 0 && !g.TrustedProxies[0].Contains(a)) {
				t.Errorf("%q gives the client %s and the chain %q", forwarded, o.Address, o.Chain)
			}
		}
	})
}

// FuzzRewrite checks that no request leaves the directory that a rewrite names.
func FuzzRewrite(f *testing.F) {
	edits := map[string]*routing.PathEdit{
		"prefix":   {Prefix: true, Value: "/static/"},
		"captures": {Captures: true, Value: "/static/$1$2"},
		"pattern":  {Pattern: "^/p([^-]*)-?", Value: "/static/$1"},
	}
	x := newEdge(route(routing.KindHTTPRoute, "a", 1, "", rule("prefix", path(routing.Prefix, "/a")),
		rule("captures", path(routing.Regex, "/c(.*)-(.*)")), rule("pattern", path(routing.Regex, "/p.*"))))
	for _, target := range []string{"/a/b", "/a/..%2fb", "/cx-y", "/c.-./b", "/c%2-e./b", "/px-y", "/p../b"} {
		f.Add(target)
	}
	f.Fuzz(func(t *testing.T, target string) {
		r, err := Parse([]byte("GET"), []byte("a"), []byte(target), noHeaders{})
		if err != nil {
			return
		}
		found, err := x.Find(x.Listener(Port{edge, 80}, nil), &r)
		if err != nil || found.Entry == nil {
			return
		}
		edited, ok := found.Entry.EditPath(nil, r.Path, edits[found.Entry.Rule.Name])
		decoded, err := url.PathUnescape(string(edited) + "/")
		if ok && err == nil && (!strings.HasPrefix(decoded, "/static/") || strings.Contains(decoded, "/../")) {
			t.Errorf("%q is forwarded as %q", target, edited)
		}
	})
}
