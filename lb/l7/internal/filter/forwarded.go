package filter

import (
	"bytes"
	"strconv"

	"causeway/internal/routing/match"
	"causeway/lb/l7/exchange"
)

const (
	forwardedHost = "x-forwarded-host"
	requestID     = "x-request-id"
)

// forwardAtEdge finds the original client and describes it to the backend. It
// precedes matching, so that rules never see a header that the backend does not.
func (r *request) forwardAtEdge(l *match.Listener) {
	r.from.Trace(r.gateway, l, r.message)
	r.plan.Screen = r.from.Screen
	r.setHeader(match.ForwardedFor, r.from.Chain)
	r.setHeader(match.ForwardedProto, r.from.Scheme())
	if s := r.conn.tls; s != nil {
		if v := s.verified.Load(); v != nil && v.header != "" {
			r.setHeader(match.ClientCert, v.header)
		}
	}
}

// forwardAsIngress also overwrites and removes the headers that ingress-nginx
// does. It can follow matching, because an Ingress matches on no header.
func (r *request) forwardAsIngress(rule *rule) {
	if !rule.AnyHeaderNames {
		r.plan.Screen = r.from.Screen | match.PlainNames
	}
	r.plan.NamesServer = true // ingress-controller-conformance requires the header.
	address := r.conn.address
	if r.from.Address != r.conn.client.Address.Addr() {
		address = r.from.Address.String()
	}
	r.setHeader("x-real-ip", address)
	r.setHeader("x-forwarded-scheme", r.from.Scheme())
	r.setHeader("x-scheme", r.from.Scheme())
	if len(r.message.Field(requestID)) == 0 {
		r.plan.RequestID = r.ownRequestID()
		r.setHeader(requestID, r.plan.RequestID)
	}
	if rule.HSTS != "" && r.from.Scheme() == "https" {
		r.editResponse(exchange.Set, hstsHeader, rule.HSTS)
	}
	if r.from.Screen&match.Untrusted != 0 {
		r.setHeader(forwardedHost, string(r.Authority))
		r.setHeader("x-forwarded-port", strconv.Itoa(int(r.conn.port.Number)))
		return
	}
	if r.message.Field(forwardedHost) == nil {
		r.setHeader(forwardedHost, string(r.Authority))
	}
	r.copyHeader(match.ForwardedFor, "x-original-forwarded-for")
	r.copyHeader(forwardedHost, "x-original-forwarded-host")
}

// copyHeader sets the header to to the value that the client sent in from.
func (r *request) copyHeader(from, to string) {
	if value := r.message.Field(from); len(value) > 0 {
		r.setHeader(to, string(value))
	} else {
		r.removeHeader(to)
	}
}

// forwardInMesh adds the same X-Forwarded headers as the proxy does without a
// route, unless the route has KeepForwarded. It removes none.
func (r *request) forwardInMesh() {
	if c := r.conn; !c.f.Index.KeepsForwarded(c.service, c.namespace) {
		chain := c.address
		if earlier := bytes.Trim(r.message.Field(match.ForwardedFor), ", "); len(earlier) > 0 {
			chain = string(earlier) + ", " + chain
		}
		r.setHeader(match.ForwardedFor, chain)
	}
	if r.message.Field(match.ForwardedProto) == nil {
		r.setHeader(match.ForwardedProto, "http")
	}
}
