package match

import (
	"bytes"
	"errors"
	"net/http"
	"slices"
	"strings"

	"causeway/lb/routing"
)

// Headers gives access to a request's headers.
type Headers interface {
	// Field returns a header's lines joined by [routing.JoinField], or nil. name
	// is in lower case.
	Field(name string) []byte
}

// Request is a parsed request.
type Request struct {
	Method []byte
	// Authority is the Host header as it was sent, and Host the name in it.
	Authority, Host []byte
	// Path is normalized. Query has no "?", and is nil if there was none.
	Path, Query []byte
	// Normalized is set if Path differs from the path that was sent.
	Normalized bool
	// Unmerged is Path with the repeated slashes that were sent. It is nil if there
	// were none, or if the path had dot segments, whose result depends on them.
	Unmerged []byte
	// Headers are those that the backend would get, before a rule's filters.
	Headers Headers
	// Plain is set if the client has not used TLS.
	Plain bool

	// lastName and lastValue cache a header, since many rules tend to compare the
	// same one, and joining its lines copies them.
	lastName  string
	lastValue []byte
	// skip lists rules that Explain has found already.
	skip []*Rule
}

// Header returns the value of a header or pseudo-header, or nil.
func (r *Request) Header(name string) []byte {
	switch name {
	case "host", ":authority":
		return r.Authority
	case ":method":
		return r.Method
	case ":path":
		if r.Query == nil {
			return r.Path
		}
		return slices.Concat(r.Path, []byte("?"), r.Query)
	}
	if name != r.lastName {
		r.lastName, r.lastValue = name, r.Headers.Field(name)
	}
	return r.lastValue
}

// isGRPC reports whether the request is a call of gRPC or gRPC-Web, or a browser's preflight for the latter.
func (r *Request) isGRPC() bool {
	switch string(r.Method) {
	case http.MethodPost:
		// Some servers ignore its case, as HTTP requires.
		media := r.Header("content-type")
		want := []byte("application/grpc")
		return len(media) >= len(want) && bytes.EqualFold(media[:len(want)], want)
	case http.MethodOptions:
		return bytes.Contains(r.Header("access-control-request-headers"), []byte("x-grpc-web"))
	}
	return false
}

// Parameter returns the decoded value of a query parameter, or nil.
func (r *Request) Parameter(name string) []byte { return parameter(r.Query, name) }

var errBadHost = errors.New("malformed host")

// Parse returns the request with the given method, Host and target. Its errors
// are short constants.
func Parse(method, authority, target []byte, headers Headers) (r Request, err error) {
	r = Request{Method: method, Authority: authority, Headers: headers}
	var ok bool
	r.Host, ok = Hostname(authority)
	if !ok {
		return r, errBadHost
	}

	sent, query, _ := bytes.Cut(target, []byte("?"))
	r.Path, err = Normalize(sent)
	r.Query = query
	r.Normalized = !bytes.Equal(r.Path, sent)
	if r.Normalized && err == nil {
		r.Unmerged = unmerged(sent)
	}
	return r, err
}

// Result is the entry that serves a request, or nil, and the canary that may
// take the request from it.
type Result struct {
	Entry  *Entry
	Canary *Rule
	// ToHTTPS is set if [routing.ToHTTPS] applies, because an Ingress has TLS for
	// the host. Entry may then be nil.
	ToHTTPS bool
	// KeepsSlashes is set if the backend may get [Request.Unmerged], unless a filter
	// outside the rule asks an authorizer.
	KeepsSlashes bool
}

// Find returns the rule of a listener that serves a request. It fails if a
// backend could read the path as that of another rule, which might have
// stricter access controls.
func (x *Index) Find(l *Listener, r *Request) (Result, error) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	t := x.tables[scope{listener: l.Key}]
	found, err := t.findUnambiguous(r)
	found.ToHTTPS = r.Plain && t.redirects(r.Host, found.Entry)
	return found, err
}

// FindInMesh is Find for a Service port and a client's namespace. It reports
// false if no route applies to that client.
func (x *Index) FindInMesh(
	p routing.ServicePort, namespace string, r *Request,
) (found Result, routed bool, err error) {
	x.mu.RLock()
	defer x.mu.RUnlock()
	t := x.meshTable(p, namespace)
	found, err = t.findUnambiguous(r)
	return found, t != nil, err
}

// AppliesInMesh reports whether a Service port has routes for a namespace.
func (x *Index) AppliesInMesh(p routing.ServicePort, namespace string) bool {
	x.mu.RLock()
	defer x.mu.RUnlock()
	return x.meshTable(p, namespace) != nil
}

// KeepsForwarded reports whether all of a Service port's routes for a namespace
// have KeepForwarded.
func (x *Index) KeepsForwarded(p routing.ServicePort, namespace string) bool {
	if x.keepingForwarded.Load() == 0 {
		return false
	}
	x.mu.RLock()
	defer x.mu.RUnlock()
	t := x.meshTable(p, namespace)
	return t != nil && t.keepingForwarded == t.attached
}

func (x *Index) meshTable(p routing.ServicePort, namespace string) *table {
	if len(x.tables) == 0 {
		return nil
	}
	if t := x.tables[scope{service: p, clients: namespace}]; t != nil {
		return t
	}
	return x.tables[scope{service: p}]
}

// FindStream returns the rule that serves a TLS or TCP connection, or nil.
func (x *Index) FindStream(l *Listener, serverName []byte) *Rule {
	x.mu.RLock()
	defer x.mu.RUnlock()
	if found := x.tables[scope{listener: l.Key}].find(&Request{Host: serverName, Path: []byte("/"), Headers: noHeaders{}}); found.Entry != nil {
		return found.Entry.Rule
	}
	return nil
}

type noHeaders struct{}

func (noHeaders) Field(string) []byte { return nil }

// redirects reports whether plain HTTP for a host is redirected in place of an
// entry, which may be nil. The request's host decides and not the rule's, which
// may be a wildcard or empty.
func (t *table) redirects(name []byte, e *Entry) bool {
	if t == nil || len(t.tlsHosts) == 0 || (e != nil && !e.Rule.RedirectTLSHosts) {
		return false
	}
	for key, labels := range hostKeys(name) {
		if h := t.tlsHosts[string(key)]; labels <= 1 && (h.unmatched > 0 || (h.routes > 0 && e != nil)) {
			return true
		}
	}
	return false
}

// find tries the hosts from the most specific to the least, and then their
// default backends.
func (t *table) find(r *Request) (fallback Result) {
	if t == nil {
		return Result{}
	}
	if len(t.ordered) > 0 {
		return t.ordered[0].hosts.find(r)
	}

	for key, labels := range hostKeys(r.Host) {
		h := t.hosts[string(key)]
		if h == nil {
			continue
		}
		if found := h.find(r, labels); found.Entry != nil {
			return found
		}
		if fallback.Entry == nil {
			fallback = first(h.defaults, r, labels)
		}
	}
	return fallback
}

func (h *host) find(r *Request, labels int) Result {
	if found := first(h.paths[string(r.Path)], r, labels); found.Entry != nil {
		return found
	}

	var prefixed Result
	for end := min(len(r.Path), h.longest); end >= 0 && prefixed.Entry == nil; end-- {
		if end == len(r.Path) || r.Path[end] == '/' || h.stringLengths&lengthBit(end) != 0 {
			prefixed = first(h.prefixes[string(r.Path[:end])], r, labels)
		}
	}

	if found := first(h.patterns, r, labels); found.Entry != nil && (prefixed.Entry == nil || outranks(found.Entry, prefixed.Entry)) {
		return found
	}
	return prefixed
}

// outranks reports whether a pattern wins over a prefix. Ingress paths of equal
// length are in descending order, so "/auth" wins over "/(.*)". If they are the
// same, the older Ingress wins, unless its own namespace has closed the path.
func outranks(pattern, prefix *Entry) bool {
	if pattern.weight != len(prefix.path) || pattern.Match.PathType != routing.RegexPrefix {
		return pattern.weight >= len(prefix.path)
	}
	if order := strings.Compare(strings.TrimSuffix(pattern.Match.Path, "/"), prefix.path); order != 0 {
		return order > 0
	}
	a := pattern.Rule.Route
	b := prefix.Rule.Route
	return compareRoutes(a, b) <= 0 || (pattern.Rule.Closed != nil && a.ID.Namespace == b.ID.Namespace)
}

// first returns the first entry of a list that accepts a request. labels is how
// many labels of the request's host a wildcard stands for.
func first(list []*Entry, r *Request, labels int) Result {
	for _, e := range list {
		rule := e.Rule
		if rule.Canary != nil || (labels > 1 && rule.Host != "") || !e.selects(r) {
			continue
		}
		if rule.Route.ID.Kind != routing.KindIngress {
			return Result{Entry: e}
		}
		return Result{Entry: e, Canary: canaryOf(e, list)}
	}
	return Result{}
}

// canaryOf ignores other namespaces, which must not be able to divert requests.
func canaryOf(main *Entry, list []*Entry) *Rule {
	for _, e := range list {
		if e.Rule.Canary != nil && e.Rule.Route.ID.Namespace == main.Rule.Route.ID.Namespace && (e.pattern == nil || e.Match.Path == main.Match.Path) {
			return e.Rule
		}
	}
	return nil
}
