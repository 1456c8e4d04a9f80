package policies

import (
	"bytes"
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"

	"causeway/lb/routing"
	"causeway/lb/routing/match"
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
			q.setHeader("Host", q.hostHeader(host))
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

// hostHeader returns the Host that a client sends for a name or an IP. It has the port that the
// client has dialed, unless that is the scheme's.
func (q sideQuestion) hostHeader(name string) string {
	usual := ":80"
	if q.ServerName != "" {
		usual = ":443"
	}

	port := cmp.Or(q.dialedPort, q.Port)
	return strings.TrimSuffix(net.JoinHostPort(name, strconv.Itoa(int(port))), usual)
}

// hostPortMiss returns a note if L7 rules deny a request only for the port in its Host.
func hostPortMiss(policies []*policy.Policy, d policy.Direction, c policy.Connection, verdict policy.Verdict) []string {
	if verdict.Reason != policy.NotSaid || c.Said == nil {
		return nil
	}
	sent, ok := c.Said.Request.(request)
	name, _, err := net.SplitHostPort(string(sent.Host()))
	if !ok || err != nil {
		return nil
	}

	said := *c.Said
	said.Request, c.Said = sent.withHost(name), &said
	if !policy.Decide(policies, d, &c).Allowed {
		return nil
	}
	return []string{fmt.Sprintf("a rule allows the Host %s, but clients send %s, and host must match the port too", name, sent.Host())}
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

func (r request) withHost(host string) request {
	q := sideQuestion{Headers: r.headers}
	q.setHeader("Host", host)
	r.headers = q.Headers
	return r
}

// Field joins a header's lines, as the proxy does.
func (r request) Field(name string) (joined []byte) {
	for _, line := range r.headers {
		if field, value, _ := strings.Cut(line, ":"); strings.EqualFold(field, name) {
			joined = routing.JoinField(name, joined, []byte(strings.TrimSpace(value)))
		}
	}
	return joined
}
