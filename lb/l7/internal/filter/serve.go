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
	r.rule, r.plan.Limits = &rule.steps, rule.limits
	r.applySettings()
	if found.ToHTTPS {
		if r.runAnonymous(r.outer, nil) && !r.isClosed(rule) {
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
	if r.serveAnonymous(rule) {
		return
	}
	var addressed *steps
	if r.outer != nil && r.isClientSide(rule) {
		addressed = r.outer
	} else if !r.runOuter() {
		return
	}
	if r.isClosed(rule) || !r.run(&rule.steps) {
		return
	}
	b := r.chooseBackend(rule, found.Canary)
	if b == nil || b.Invalid != "" {
		r.respond(http.StatusInternalServerError, "invalid backend")
		return
	}
	if r.runFor(b, addressed) && r.sendTo(b) {
		if r.unmerged != nil {
			r.plan.Path = append(r.plan.Path[:0], r.unmerged...)
		}
		for _, all := range [...]*steps{r.outer, r.rule, &b.steps, r.target} {
			r.mirror(all)
		}
	}
}

// isClosed responds in place of a closed rule, and reports whether it has.
func (r *request) isClosed(rule *rule) bool {
	if rule.Closed != nil {
		// The reason is for the route's owner, who sees it in the status.
		r.respond(rule.Closed.Status, "route is invalid")
	}
	return rule.Closed != nil
}

// serveUnmatched completes the plan of a request that no rule serves. The plan
// has its status or its port, which stands unless an outer filter responds.
func (r *request) serveUnmatched(toHTTPS bool) {
	status, reason := r.plan.Status, r.plan.Reason
	r.respond(0, "")
	r.applySettings()
	switch {
	case toHTTPS:
		if r.runAnonymous(r.outer, nil) {
			r.redirect(routing.ToHTTPS)
		}
	case r.outer == nil:
		r.respond(status, reason)
	default:
		if r.Normalized && r.outer.authorizes {
			r.setPath(r.Path) // The backend must get the path that was authorized.
		}
		if !r.run(r.outer) {
			break
		}
		if r.respond(status, reason); status == 0 {
			r.mirror(r.outer)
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
	if r.plan.Route = counters; r.isForwarded() {
		r.plan.Route = &observe.Forwarded{Route: counters, Client: r.from.Address}
	}
}

func (r *request) sendTo(b *backend) bool {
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
