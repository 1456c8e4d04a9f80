package filter

import (
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/extauthz"
	"causeway/lb/routing"
)

// externalAuth is a prepared [routing.ExternalAuth].
type externalAuth struct {
	*routing.ExternalAuth
	owner      *routing.ID
	backend    *backend
	authorizer *extauthz.Client
}

func (a *externalAuth) apply(r *request) {
	check, ok := a.describe(r)
	if !ok {
		return
	}

	d, err := a.ask(r, check)
	if err != nil {
		if r.ctx.Err() == nil {
			r.conn.f.warn("authorization request failed", "route", *a.owner, "error", err)
		}
		status := a.FailureStatus
		if status < http.StatusOK || status > 599 {
			status = http.StatusForbidden
		}
		r.respond(status, "authorization failed")
		return
	}

	for _, e := range d.Response {
		if !isReservedHeader(e.Name) {
			r.plan.Response = append(r.plan.Response, e)
			r.plan.Conditional = r.plan.Conditional || e.Op == exchange.AddIfAbsent || e.Op == exchange.SetIfPresent
		}
	}

	if d.Status != 0 {
		r.plan.Body = d.Body
		r.respond(d.Status, "not authorized")
		return
	}

	r.vouch(d.Request...)
	if d.Query != nil {
		r.editQuery(d.Query)
	}
}

func (a *externalAuth) ask(r *request, check *extauthz.Check) (none extauthz.Decision, _ error) {
	protocol := exchange.HTTP1
	if a.GRPC {
		protocol = exchange.GRPC
	}

	to, ok := a.backend.destination(r, protocol)
	if !ok {
		return none, unreachable(a.backend)
	}

	ctx, cancel := context.WithTimeout(r.ctx, cmp.Or(a.Timeout, authTimeout)+sideRoundTrips*to.port.MaxRTT())
	defer cancel()
	request, err := a.authorizer.Request(ctx, check)
	if err != nil {
		return none, err
	}

	for _, h := range a.VariableHeaders {
		request.Header[http.CanonicalHeaderKey(h.Name)] = nil // This also suppresses net/http's default.
		if value := strings.Trim(r.expand(h.Value), " \t"); value != "" {
			request.Header.Set(h.Name, value)
		}
	}

	to.repeatable = true
	response, err := r.conn.f.side.send(to, request)
	if err != nil {
		return none, err
	}
	defer discard(response)
	headers := r.Headers
	return a.authorizer.Decide(response, func(name string) bool {
		return headers.Field(name) != nil
	})
}

// describe returns the request as the server is to see it. If ok is false, the
// plan has a response.
func (a *externalAuth) describe(r *request) (_ *extauthz.Check, ok bool) {
	client := r.conn.client
	check := &extauthz.Check{
		Source: client.Address, Destination: client.Frontend, Protocol: "HTTP/2", Size: -1,
	}
	if a.MaxBody > 0 {
		var whole bool
		check.Body, whole, ok = r.plan.PeekBody(r.message, a.MaxBody)
		if !ok {
			return nil, false
		}
		check.Partial = !whole
		if check.Partial && !a.PartialBody {
			r.respond(http.StatusRequestEntityTooLarge, exchange.BodyTooLarge)
			return nil, false
		}
	}

	check.Method, check.Scheme = string(r.Method), r.from.Scheme()
	check.Host, check.Target = string(r.Authority), r.uri()
	check.Header = editedHeaders(r.message, r.plan)
	if r.Headers.Field("user-agent") == nil {
		delete(check.Header, "User-Agent")
	}
	if m, ok := r.message.(exchange.Awaited); ok {
		check.Size = m.BodyLength()
	}
	if r.message.Protocol() == exchange.HTTP1 {
		check.Protocol = "HTTP/1.1"
	}
	if a.GRPC {
		describeSource(r, check)
	}
	return check, true
}

func describeSource(r *request, check *extauthz.Check) {
	c := r.conn
	if r.from.Address != check.Source.Addr() {
		check.Source = netip.AddrPortFrom(r.from.Address, 0)
	}

	if c.tls != nil {
		check.SNI = string(c.tls.name)
		if v := c.tls.verified.Load(); r.certified || (v != nil && v.header != "") {
			check.Principal = principalOf(c.tls.peer[0])
		}
	}

	pod := c.client.Who()
	if namespace, name, ok := strings.Cut(pod.Endpoint, "/"); ok && c.inMesh() {
		check.Principal = pod.Endpoint
		check.Labels = map[string]string{
			"cluster": c.f.cfg.Table.Self().Cluster, "namespace": namespace, "pod": name, "workload": pod.Workload,
		}
	}
}

// principalOf names a certificate's holder as Envoy does.
func principalOf(c *x509.Certificate) string {
	switch {
	case len(c.URIs) > 0:
		return c.URIs[0].String()
	case len(c.DNSNames) > 0:
		return c.DNSNames[0]
	}
	return c.Subject.String()
}

// editQuery changes the query for the backend and for later filters.
func (r *request) editQuery(e *extauthz.QueryEdit) {
	r.Query = e.Apply(r.Query)
	if len(r.plan.Path) == 0 {
		r.setPath(r.Path)
		return
	}
	path, query, _ := bytes.Cut(r.plan.Path, []byte("?"))
	r.plan.Path, query = path, e.Apply(query)
	if query != nil {
		r.plan.Path = slices.Concat(path, []byte("?"), query)
	}
}
