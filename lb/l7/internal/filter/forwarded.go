package filter

import (
	"bytes"
	"strconv"

	"causeway/lb/l7/exchange"
	"causeway/lb/routing/match"
)

const (
	forwardedHost = "x-forwarded-host"
	requestID     = "x-request-id"
)

// forwardAtEdge finds the original client and describes it to the backend. It
// precedes matching, so that rules never see a header that the backend does not.
func (c *Conn) forwardAtEdge(r *request, l *match.Listener) {
	r.from.Trace(r.gateway, l, r.message)
	r.plan.Screen = r.from.Screen
	r.setHeader(match.ForwardedFor, r.from.Chain)
	r.setHeader(match.ForwardedProto, r.from.Scheme())
	if s := c.tls; s != nil {
		if v := s.verified.Load(); v != nil && v.header != "" {
			r.setHeader(match.ClientCert, v.header)
		}
	}
}

// forwardAsIngress also overwrites and removes the headers that ingress-nginx
// does. It can follow matching, because an Ingress matches on no header.
func (r *rule) forwardAsIngress(req *request) {
	if !r.AnyHeaderNames {
		req.plan.Screen = req.from.Screen | match.PlainNames
	}

	req.plan.NamesServer = true // ingress-controller-conformance requires the header.
	address := req.conn.address
	if req.from.Address != req.conn.client.Address.Addr() {
		address = req.from.Address.String()
	}

	req.setHeader("x-real-ip", address)
	req.setHeader("x-forwarded-scheme", req.from.Scheme())
	req.setHeader("x-scheme", req.from.Scheme())
	if len(req.message.Field(requestID)) == 0 {
		req.plan.RequestID = req.settings.ownRequestID()
		req.setHeader(requestID, req.plan.RequestID)
	}
	if r.HSTS != "" && req.from.Scheme() == "https" {
		req.editResponse(exchange.Set, hstsHeader, r.HSTS)
	}

	if req.from.Screen&match.Untrusted != 0 {
		req.setHeader(forwardedHost, string(req.Authority))
		req.setHeader("x-forwarded-port", strconv.Itoa(int(req.conn.port.Number)))
		return
	}

	if req.message.Field(forwardedHost) == nil {
		req.setHeader(forwardedHost, string(req.Authority))
	}
	req.copyHeader(match.ForwardedFor, "x-original-forwarded-for")
	req.copyHeader(forwardedHost, "x-original-forwarded-host")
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
func (c *Conn) forwardInMesh(r *request) {
	if !c.f.Index.KeepsForwarded(c.service, c.namespace) {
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
