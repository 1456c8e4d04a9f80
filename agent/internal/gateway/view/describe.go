package view

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"

	"causeway/lb/routing"
)

// phrases collects the parts of a description.
type phrases []string

func (p *phrases) add(wanted bool, format string, args ...any) {
	if wanted {
		*p = append(*p, fmt.Sprintf(format, args...))
	}
}

func (p phrases) String() string { return strings.Join(p, ", ") }

func cidrs(prefixes []netip.Prefix) string { return strings.Trim(fmt.Sprint(prefixes), "[]") }

// withoutQuery drops the part of a URL that may hold a token.
func withoutQuery(url string) string {
	url, _, _ = strings.Cut(url, "?")
	return url
}

func describeGateway(g *routing.Gateway) (p phrases) {
	p.add(g.ProxyProtocol, "the gateway requires the PROXY protocol")
	p.add(len(g.SourceRanges) > 0, "the gateway admits only %s", cidrs(g.SourceRanges))
	return p
}

func describeEdit(e *routing.HeaderEdit) (p phrases) {
	for _, h := range e.Set {
		p.add(true, "set %s", h.Name)
	}
	for _, h := range e.Add {
		p.add(true, "add %s", h.Name)
	}
	for _, h := range e.IfAbsent {
		p.add(true, "add %s if absent", h.Name)
	}
	for _, h := range e.IfPresent {
		p.add(true, "set %s if present", h.Name)
	}
	for _, name := range e.Remove {
		p.add(true, "remove %s", name)
	}
	return p
}

func describeTarget(host string, path *routing.PathEdit) (p phrases) {
	p.add(host != "", "host %s", host)
	if path != nil {
		p.add(path.Prefix, "path prefix %s", cmp.Or(path.Value, "/"))
		p.add(path.Pattern != "", "%q in place of %s in the path", withoutQuery(path.Value), path.Pattern)
		p.add(!path.Prefix && path.Pattern == "", "path %s", withoutQuery(path.Value))
	}
	return p
}

func describeRedirect(r *routing.Redirect) string {
	var to phrases
	to.add(r.URL != "", "%s", r.URL)
	to.add(r.Scheme != "", "scheme %s", r.Scheme)
	to.add(r.Port != 0, "port %d", r.Port)
	to = append(to, describeTarget(r.Hostname, r.Path)...)
	what := "redirect"
	if r.IfPlain {
		what += " plain HTTP"
	}
	return fmt.Sprintf("%s with %d to %s", what, r.Status, cmp.Or(to.String(), "the same URL"))
}

func describeLimits(r *routing.Rule) (p phrases) {
	if r.Timeout != nil {
		p.add(*r.Timeout != 0, "request timeout %s", *r.Timeout)
	}
	if r.BackendTimeout != nil {
		p.add(*r.BackendTimeout != 0, "timeout %s per attempt", *r.BackendTimeout)
	}
	p.add(r.ResponseTimeout != 0, "timeout %s after the request's end", r.ResponseTimeout)
	p.add(r.IdleTimeout != 0, "idle timeout %s", r.IdleTimeout)
	p.add(r.HeaderTimeout != 0, "response header timeout %s", r.HeaderTimeout)
	if r.Retry != nil {
		p.add(true, "up to %d retries", r.Retry.Attempts)
	}
	if r.Session != nil {
		p.add(!r.Session.InHeader, "session affinity by cookie %s", r.Session.Cookie)
		p.add(r.Session.InHeader, "session affinity by header %s", r.Session.Cookie)
	}
	p.add(len(r.Hash) > 0 && r.Session == nil, "consistent hashing")
	p.add(r.MaxBody != 0, "request body up to %d bytes", r.MaxBody)
	return p
}

func describeBackend(b routing.Backend) phrases {
	p := describeFilters(b.Filters)
	p.add(b.External != "", "external name %s", b.External)
	p.add(b.HTTP2, "HTTP/2")
	if b.TLS != nil {
		p.add(b.TLS.Unverified, "TLS without verification")
		p.add(!b.TLS.Unverified, "TLS to %s", b.TLS.Hostname)
	}
	return p
}

func describeCanary(c *routing.Canary) string {
	var p phrases
	p.add(c.Header != "", "by header %s", c.Header)
	p.add(c.Cookie != "", "by cookie %s", c.Cookie)
	p.add(c.Weight > 0 || len(p) == 0, "%d of %d requests", c.Weight, c.Total)
	return p.String()
}
