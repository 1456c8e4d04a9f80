package filter

import (
	"net/http"

	"causeway/internal/routing"
	"causeway/internal/routing/match"
	"causeway/lb"
	"causeway/lb/l7/balance"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/observe"
)

// serve completes the plan according to a rule.
func (r *request) serve(rule *rule, found match.Result) {
	if rule.Route.ID.Kind == routing.KindIngress {
		r.forwardAsIngress(rule)
	}
	r.countUnder(rule)
	if rule.Closed != nil {
		// The reason is for the route's owner, who sees it in the status.
		r.respond(rule.Closed.Status, "route is invalid")
		return
	}
	if found.ToHTTPS {
		r.redirect(routing.ToHTTPS)
		return
	}
	if r.Normalized {
		r.setPath(r.Path)
	}
	if !r.run(rule.steps) {
		return
	}
	r.plan.Limits = rule.limits
	if rule.Session != nil {
		r.applyAffinity(rule.Session)
	}
	chosen := rule
	if canary := found.Canary; canary != nil && canary.Closed == nil && r.selects(prepared(canary)) {
		chosen = prepared(canary)
		r.countUnder(chosen)
	}
	b := r.choose(chosen)
	if b == nil || b.Invalid != "" {
		r.respond(http.StatusInternalServerError, "invalid backend")
		return
	}
	if r.run(b.steps) && r.sendTo(b) {
		r.mirror(rule.steps)
		r.mirror(b.steps)
	}
}

func (r *request) countUnder(rule *rule) {
	counters := rule.countersUnder(r.conn.f.cfg.Observer, r.parent)
	if r.plan.Route = counters; r.from.Address != r.conn.client.Address.Addr() {
		r.plan.Route = &observe.Forwarded{Route: counters, Client: r.from.Address}
	}
}

// run applies steps until one responds, and reports whether none has.
func (r *request) run(steps []step) bool {
	for i := range steps {
		switch s := &steps[i]; {
		case s.RequestHeaders != nil:
			r.plan.Request = append(r.plan.Request, s.edits...)
		case s.ResponseHeaders != nil:
			r.plan.Response = append(r.plan.Response, s.edits...)
		case s.Redirect != nil:
			r.redirect(s.Redirect)
		case s.Rewrite != nil:
			r.rewrite(s.Rewrite)
		case s.CORS != nil:
			s.cors.apply(r)
		case s.Sources != nil:
			if !s.Sources.Admits(r.from.Address) {
				r.respond(http.StatusForbidden, "source not allowed")
			}
		case s.RateLimit != nil:
			r.limit(s.RateLimit)
		case s.Auth != nil:
			r.authorize(s)
		case s.Mirror != nil:
			// It copies the request as it is finally sent.
		default:
			// A newer controller wrote a filter that may be an access control.
			r.respond(http.StatusInternalServerError, "unknown filter")
		}
		if r.plan.Status != 0 {
			return false
		}
	}
	return true
}

func (r *request) choose(rule *rule) *backend {
	if r.plan.Hashed {
		return rule.at(r.plan.Hash)
	}
	return rule.next()
}

func (r *request) sendTo(b *backend) bool {
	port := b.port(r.conn.f.cfg.Table, r.conn.family())
	if port == nil {
		r.respond(http.StatusServiceUnavailable, "no backend")
		return false
	}
	r.plan.Port, r.plan.App = port, r.protocolOf(b, port, r.message.Protocol())
	if b.TLS != nil {
		r.plan.TLS = r.conn.f.tlsFor(b, r.clientCertificate(), r.plan.App)
	}
	return true
}

func (r *request) clientCertificate() routing.ID {
	if r.gateway == nil {
		return routing.ID{}
	}
	return r.gateway.ClientCertificate
}

// protocolOf returns the HTTP version for a backend. Unless its port names one,
// a gateway uses HTTP/2 only for gRPC, and the pods' proxy keeps the client's.
func (r *request) protocolOf(b *backend, port *balance.Port, sent exchange.Protocol) lb.AppProtocol {
	switch app := port.Route().App; {
	case b.HTTP2:
		return lb.AppHTTP2
	case app == lb.AppHTTP1 || app == lb.AppHTTP2:
		return app
	case sent == exchange.GRPC || sent == exchange.HTTP2 && r.gateway == nil:
		return lb.AppHTTP2
	}
	return lb.AppHTTP1
}

func (r *request) setHeader(name, value string) {
	r.plan.Request = append(r.plan.Request, exchange.Edit{Op: exchange.Set, Name: name, Value: value})
}

func (r *request) removeHeader(name string) {
	r.plan.Request = append(r.plan.Request, exchange.Edit{Op: exchange.Remove, Name: name})
}

func (r *request) editResponse(op exchange.EditOp, name, value string) {
	r.plan.Response = append(r.plan.Response, exchange.Edit{Op: op, Name: name, Value: value})
}
