package filter

import (
	"net/http"

	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/observe"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// serve completes the plan according to a rule.
func (p *pipeline) serve(r *request, rule *rule, found match.Result) {
	if rule.Route.ID.Kind == routing.KindIngress {
		rule.forwardAsIngress(r)
	}

	r.countUnder(rule)
	p.rule, r.plan.Limits = &rule.steps, rule.limits
	p.applySettings(r)
	if found.ToHTTPS {
		if p.outer.runAnonymous(r, nil) && !rule.isClosed(r) {
			r.redirect(routing.ToHTTPS)
		}
		return
	}

	if r.Normalized {
		r.setPath(r.Path)
	}
	if found.KeepsSlashes {
		r.unmerged = r.withQuery(r.Unmerged[:len(r.Unmerged):len(r.Unmerged)])
	}

	if p.serveAnonymous(r, rule) {
		return
	}

	var addressed *steps
	if p.outer != nil && rule.isClientSide(r) {
		addressed = p.outer
	} else if !p.runOuter(r) {
		return
	}
	if rule.isClosed(r) || !p.run(r, &rule.steps) {
		return
	}

	b := rule.chooseBackend(r, found.Canary)
	if b == nil || b.Invalid != "" {
		r.respond(http.StatusInternalServerError, "invalid backend")
		return
	}

	if p.runFor(r, b, addressed) && b.receive(r) {
		if r.unmerged != nil {
			r.plan.Path = append(r.plan.Path[:0], r.unmerged...)
		}
		for _, all := range [...]*steps{p.outer, p.rule, &b.steps, p.target} {
			all.mirror(r)
		}
	}
}

// isClosed responds in place of a closed rule, and reports whether it has.
func (r *rule) isClosed(req *request) bool {
	if r.Closed != nil {
		// The reason is for the route's owner, who sees it in the status.
		req.respond(r.Closed.Status, "route is invalid")
	}
	return r.Closed != nil
}

// serveUnmatched completes the plan of a request that no rule serves. The plan
// has its status or its port, which stands unless an outer filter responds.
func (p *pipeline) serveUnmatched(r *request, toHTTPS bool) {
	status := r.plan.Status
	reason := r.plan.Reason
	r.respond(0, "")
	p.applySettings(r)
	switch {
	case toHTTPS:
		if p.outer.runAnonymous(r, nil) {
			r.redirect(routing.ToHTTPS)
		}
	case p.outer == nil:
		r.respond(status, reason)
	default:
		if r.Normalized && p.outer.authorizes {
			r.setPath(r.Path) // The backend must get the path that was authorized.
		}
		if !p.run(r, p.outer) {
			break
		}
		r.respond(status, reason)
		if status == 0 {
			p.outer.mirror(r)
		}
	}
	if r.plan.Status != 0 {
		r.countAs(r.conn.f.cfg.Observer.Route(r.parent, routing.ID{}, ""))
	}
}

func (r *request) countUnder(rule *rule) {
	r.countAs(rule.countersUnder(r.conn.f.cfg.Observer, r.parent))
}

func (r *request) countAs(counters *observe.Route) {
	r.plan.Route = counters
	if r.isForwarded() {
		r.plan.Route = &observe.Forwarded{Route: counters, Client: r.from.Address}
	}
}

func (b *backend) receive(r *request) bool {
	port := r.portOf(b)
	switch {
	case port == nil:
		r.respond(http.StatusServiceUnavailable, "no backend")
		return false
	case port.Full():
		r.plan.Port = port
		r.respond(http.StatusServiceUnavailable, "overflow")
		return false
	case r.plan.Prefer != nil && r.plan.Prefer.Port() != port:
		r.plan.Prefer = nil // The port has been replaced since.
	}
	r.plan.Port, r.plan.App = port, b.protocol(r, port, r.message.Protocol())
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

// protocol returns the HTTP version for a backend. Unless its port names one,
// a gateway uses HTTP/2 only for gRPC, and the pods' proxy keeps the client's.
func (b *backend) protocol(r *request, port *balance.Port, sent exchange.Protocol) lb.AppProtocol {
	switch app := port.Route().App; {
	case b.HTTP2:
		return lb.AppHTTP2
	case app == lb.AppHTTP1 || app == lb.AppHTTP2:
		return app
	case sent == exchange.GRPC || (sent == exchange.HTTP2 && r.gateway == nil):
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
