package policies

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"causeway/internal/routing"
	"causeway/internal/routing/match"
	"causeway/policy"
)

// l7Content returns the content that a side's L7 rules see, or nil for none.
func (q sideQuestion) l7Content() *policy.Said {
	// A Service's proxy neither terminates TLS nor changes requests for a policy.
	inspects := !q.Proxied || q.Direction == policy.Ingress
	switch {
	case q.ServerName != "" && !inspects:
		return &policy.Said{ServerName: q.ServerName, TLS: true}
	case q.Request != "" && !inspects:
		return &policy.Said{Request: q.request()}
	case q.Request != "":
		s := &policy.Said{ServerName: q.ServerName, Rewrites: true, Keys: assumedKeys{q.request()}}
		if q.ServerName != "" {
			s.Stage = policy.Terminated
		}
		if host := cmp.Or(q.ServerName, q.host); host != "" && q.request().Host() == nil {
			q.setHeader("Host", host)
		}
		s.Request = q.request()
		return s
	case q.Query != "":
		return &policy.Said{Query: q.Query}
	case q.ServerName != "":
		return &policy.Said{ServerName: q.ServerName, Stage: policy.Hello}
	}
	return nil
}

func (q sideQuestion) request() request {
	method, path, _ := strings.Cut(q.Request, " ")
	return request{method, path, q.Headers}
}

// parse returns the request as routes match it.
func (q sideQuestion) parse() (match.Request, error) {
	r := q.request()
	return match.Parse(r.Method(), r.Host(), r.Path(), r)
}

// setPath replaces the request's target. query is nil if it has none.
func (q *sideQuestion) setPath(path, query []byte) {
	q.Request = q.request().method + " " + string(path)
	switch {
	case query == nil:
	case bytes.ContainsRune(path, '?'):
		q.Request += "&" + string(query)
	default:
		q.Request += "?" + string(query)
	}
}

// editHeaders does not modify the old list, which other traces share.
func (q *sideQuestion) editHeaders(edit *routing.HeaderEdit) {
	q.Headers = slices.DeleteFunc(slices.Clone(q.Headers), func(line string) bool {
		name, _, _ := strings.Cut(line, ":")
		return slices.ContainsFunc(edit.Remove, func(gone string) bool { return strings.EqualFold(gone, name) }) ||
			slices.ContainsFunc(edit.Set, func(h routing.Header) bool { return strings.EqualFold(h.Name, name) })
	})
	for _, h := range slices.Concat(edit.Set, edit.Add) {
		q.Headers = append(q.Headers, h.Name+": "+h.Value)
	}
}

func (q *sideQuestion) setHeader(name, value string) {
	q.editHeaders(&routing.HeaderEdit{Set: []routing.Header{{Name: name, Value: value}}})
}

// forwardAtEdge gives the request the headers that a gateway matches and forwards.
func (q *sideQuestion) forwardAtEdge(g *routing.Gateway, l *match.Listener) {
	q.origin.Trace(g, l, q.request())
	q.Headers = slices.DeleteFunc(slices.Clone(q.Headers), func(line string) bool {
		name, _, _ := strings.Cut(line, ":")
		return q.origin.Screen.Withholds(name)
	})
	q.setHeader(match.ForwardedFor, q.origin.Chain)
	q.setHeader(match.ForwardedProto, q.origin.Scheme())
}

// forwardInMesh is forwardAtEdge for the proxy of a Service.
func (q *sideQuestion) forwardInMesh(keep bool) {
	if !keep {
		q.editHeaders(&routing.HeaderEdit{Add: []routing.Header{{Name: match.ForwardedFor, Value: q.origin.Chain}}})
	}
	if q.request().Field(match.ForwardedProto) == nil {
		q.setHeader(match.ForwardedProto, q.origin.Scheme())
	}
}

// assumedKeys treats any given header value as correct. Comparing it with the
// Secret would let readers guess the value.
type assumedKeys struct{ request request }

func (assumedKeys) ClientVerified(policy.SecretUse) bool { return true }

func (k assumedKeys) HeaderValue(c *policy.HeaderCheck) (string, bool) {
	return string(k.request.Field(c.Name)), true
}

// request is an HTTP request in an explain query.
type request struct {
	method, path string
	headers      []string
}

func (r request) Method() []byte { return []byte(r.method) }
func (r request) Path() []byte   { return []byte(r.path) }
func (r request) Host() []byte   { return r.Field("host") }

// Field joins a header's lines, as the proxy does.
func (r request) Field(name string) (joined []byte) {
	for _, line := range r.headers {
		if field, value, _ := strings.Cut(line, ":"); strings.EqualFold(field, name) {
			joined = routing.JoinField(name, joined, []byte(strings.TrimSpace(value)))
		}
	}
	return joined
}
