package match

import (
	"bytes"
	"cmp"
	"math"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"

	"causeway/lb/routing"
)

// Route is a route in an index. A change of its row replaces it.
type Route struct {
	*routing.Route
	entries []*Entry
	hosts   *virtualHosts // of an Ordered route
	// rewrites has the compiled form of each PathEdit.Pattern.
	rewrites map[string]*regexp.Regexp
}

// Rule is a rule of a [Route].
type Rule struct {
	*routing.Rule
	Route *Route
	// Index is the rule's position in the route's row.
	Index int
	// Prepared is for what the index's user derives from the rule.
	Prepared atomic.Value
}

// Entry is one match of a rule.
type Entry struct {
	Rule  *Rule
	Match *routing.Match
	kind  pathKind
	// path is an exact path, or a prefix without its final slash.
	path string
	// slash is set if a StringPrefix has a final slash, which is then required.
	slash   bool
	pattern *regexp.Regexp
	// weight makes a pattern win over prefixes up to this length, and a StringPrefix
	// with a final slash over the same without.
	weight int
	// fields has the patterns of Match.Headers and then Match.Query, with nil
	// for those that are compared exactly.
	fields []*regexp.Regexp
}

type pathKind uint8

const (
	byPrefix pathKind = iota
	byPath
	byPattern
	byString
)

var everything = []routing.Match{{}}

// never stands in for an expression that does not compile, which the
// translator would have rejected.
var never = regexp.MustCompile(`^\b\B`)

func expression(text string) *regexp.Regexp {
	if re, err := regexp.Compile(text); err == nil {
		return re
	}
	return never
}

func whole(text string) *regexp.Regexp { return expression(`^(?:` + text + `)$`) }

func compile(row *routing.Route) *Route {
	route := &Route{Route: row}
	for i := range row.Rules {
		rule := &Rule{Rule: &row.Rules[i], Route: route, Index: i}
		matches := rule.Matches
		if len(matches) == 0 {
			matches = everything
		}
		for j := range matches {
			route.entries = append(route.entries, newEntry(rule, &matches[j]))
		}
	}

	if row.Ordered {
		route.hosts = newVirtualHosts(route.entries)
	}
	route.compileRewrites()
	return route
}

func newEntry(rule *Rule, m *routing.Match) *Entry {
	e := &Entry{Rule: rule, Match: m}
	switch {
	case m.GRPC != nil:
		e.setGRPC(m.GRPC)
	case m.PathType == routing.Exact:
		e.kind, e.path = byPath, normal(m.Path)
	case m.PathType == routing.Regex:
		e.kind, e.pattern, e.weight = byPattern, whole(m.Path), math.MaxInt
	case m.PathType == routing.RegexPrefix:
		// ingress-nginx orders all of a host's paths by their length.
		e.kind, e.pattern, e.weight = byPattern, expression(`(?i)^(?:`+m.Path+`)`), len(strings.TrimSuffix(m.Path, "/"))
	case m.PathType == routing.StringPrefix:
		e.setString(m.Path)
	case m.PathType == routing.Prefix || m.PathType == "":
		e.path = strings.TrimSuffix(normal(m.Path), "/")
	default:
		e.setUnknown()
	}
	for _, list := range [...][]routing.FieldMatch{m.Headers, m.Query} {
		for _, f := range list {
			var re *regexp.Regexp
			if f.Regex {
				re = whole(f.Value)
			}
			e.fields = append(e.fields, re)
		}
	}
	return e
}

func (e *Entry) setString(prefix string) {
	// Its last segment is incomplete: "/." is the start of "/.git".
	prefix = strings.TrimSuffix(normal(prefix+"x"), "x")
	e.kind = byString
	e.path, e.slash = strings.CutSuffix(prefix, "/")
	if e.slash && e.path != "" {
		e.weight = 1
	}
}

var always = regexp.MustCompile(``)

// setUnknown handles a newer controller's match type, which selects nothing. If
// the rule restricts access, its requests must not reach a broader rule either,
// so every path that it could mean is closed.
func (e *Entry) setUnknown() {
	e.kind = byPattern
	e.pattern = never
	if r := e.Rule; r.Closed != nil || r.HasFilter((*routing.Filter).Restricts) {
		closed := &routing.Closed{
			Status: http.StatusInternalServerError, Reason: "unknown match type", Guards: true,
		}
		e.pattern = always
		e.weight = math.MaxInt
		e.Rule = &Rule{
			Rule:  &routing.Rule{Name: r.Name, Host: r.Host, Domains: r.Domains, Closed: closed},
			Route: r.Route, Index: r.Index,
		}
	}
}

func normal(path string) string {
	if n, err := Normalize([]byte(path)); err == nil && string(n) != path {
		return string(n)
	}
	return path
}

// setGRPC ranks by the length of the service's name, and then the method's.
func (e *Entry) setGRPC(m *routing.GRPCMatch) {
	switch {
	case m.Service == "" && m.Method == "":
	case m.Regex || m.Service == "":
		service := strings.Trim(m.Service, "^$")
		method := strings.Trim(m.Method, "^$")
		if !m.Regex {
			method = regexp.QuoteMeta(method)
		}
		e.kind = byPattern
		e.weight = len(m.Service) + 1
		e.pattern = whole(`/(?:` + cmp.Or(service, `[^/]+`) + `)/(?:` + cmp.Or(method, `[^/]+`) + `)`)
	case m.Method == "":
		e.path = "/" + m.Service
	default:
		e.kind = byPath
		e.path = "/" + m.Service + "/" + m.Method
	}
}

// PrefixLength is the length of the part of a path that a prefix match selects.
func (e *Entry) PrefixLength() int {
	if e.slash {
		return len(e.path) + 1
	}
	return len(e.path)
}

// Captures returns a regular expression's groups in path, or nil.
func (e *Entry) Captures(path []byte) [][]byte {
	if e.pattern == nil {
		return nil
	}
	return e.pattern.FindSubmatch(path)
}

// compareEntries orders the entries of one path, or a host's patterns.
func compareEntries(a, b *Entry) int {
	return cmp.Or(
		cmp.Compare(b.weight, a.weight),
		cmp.Compare(b.patternLength(), a.patternLength()),
		cmp.Compare(b.methodConditions(), a.methodConditions()),
		cmp.Compare(b.headerConditions(), a.headerConditions()),
		cmp.Compare(len(b.Match.Query), len(a.Match.Query)),
		compareRoutes(a.Rule.Route, b.Rule.Route),
		cmp.Compare(a.Rule.Index, b.Rule.Index),
	)
}

// methodConditions and headerConditions count those that a gRPC match implies too.
func (e *Entry) methodConditions() int {
	if e.Match.Method != "" || e.Match.GRPC != nil {
		return 1
	}
	return 0
}

func (e *Entry) headerConditions() int {
	if e.Match.GRPC != nil {
		return len(e.Match.Headers) + 1
	}
	return len(e.Match.Headers)
}

func (e *Entry) patternLength() int {
	switch {
	case e.kind != byPattern:
		return 0
	case e.Match.GRPC != nil:
		return len(e.Match.GRPC.Method)
	}
	return len(e.Match.Path)
}

func compareRoutes(a, b *Route) int {
	if c := cmp.Compare(a.Created, b.Created); c != 0 {
		return c
	}
	return compareIDs(a.ID, b.ID)
}

// compareIDs orders by the text "NAMESPACE/NAME", as Gateway API specifies.
func compareIDs(a, b routing.ID) int {
	return cmp.Or(cmp.Compare(a.Namespace+"/"+a.Name, b.Namespace+"/"+b.Name), cmp.Compare(a.Kind, b.Kind))
}

// selects checks everything but the host.
func (e *Entry) selects(r *Request) bool {
	return e.accepts(r) && e.covers(r.Path) && !slices.Contains(r.skip, e.Rule)
}

func (e *Entry) covers(path []byte) bool {
	n := len(e.path)
	switch {
	case e.kind == byPattern:
		return e.pattern.Match(path)
	case len(path) < n || string(path[:n]) != e.path:
		return false
	case len(path) == n:
		return !e.slash
	}
	return (e.kind != byPath && path[n] == '/') || (e.kind == byString && !e.slash)
}

// accepts checks everything but the host and the path.
func (e *Entry) accepts(r *Request) bool {
	m := e.Match
	if m.Method != "" && m.Method != string(r.Method) && !e.answersPreflight(r) {
		return false
	}
	if m.GRPC != nil && !r.isGRPC() {
		return false
	}

	for i := range m.Headers {
		if h := &m.Headers[i]; !satisfies(r.Header(h.Name), h, e.fields[i]) {
			return false
		}
	}

	for i := range m.Query {
		if q := &m.Query[i]; !satisfies(r.Parameter(q.Name), q, e.fields[len(m.Headers)+i]) {
			return false
		}
	}
	return true
}

// answersPreflight reports whether r is a CORS preflight for the entry's method,
// and the rule responds to it. It then never reaches the rule's backends.
func (e *Entry) answersPreflight(r *Request) bool {
	return string(r.Method) == http.MethodOptions &&
		slices.ContainsFunc(e.Rule.Filters, func(f routing.Filter) bool { return f.CORS != nil }) &&
		string(r.Header("access-control-request-method")) == e.Match.Method && len(r.Header("origin")) > 0
}

// satisfies compares a field's value, which is nil if the field is absent.
func satisfies(value []byte, f *routing.FieldMatch, pattern *regexp.Regexp) bool {
	switch {
	case f.Absent || value == nil:
		return f.Absent && value == nil
	case pattern != nil:
		return pattern != never && pattern.Match(value) != f.Invert
	}
	return (string(value) == f.Value) != f.Invert
}

// parameter returns the decoded value of a query's first parameter of that
// name, or nil.
func parameter(query []byte, name string) []byte {
	for pair := range bytes.SplitSeq(query, []byte("&")) {
		key, value, has := bytes.Cut(pair, []byte("="))
		if string(unescapeQuery(key)) != name {
			continue
		}
		if !has {
			return []byte{}
		}
		return unescapeQuery(value)
	}
	return nil
}

func unescapeQuery(text []byte) []byte {
	if bytes.ContainsAny(text, "%+") {
		if decoded, err := url.QueryUnescape(string(text)); err == nil {
			return []byte(decoded)
		}
	}
	return text
}
