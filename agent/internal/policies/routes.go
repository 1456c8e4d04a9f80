package policies

import (
	"cmp"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
	"causeway/policy"
)

// index builds the same route index as a proxy does.
func (v view) index() *match.Index {
	x := match.NewIndex()
	for row := range v.Gateways.All(v.read) {
		x.Apply(routing.Change{Gateway: row.Object})
	}
	for row := range v.GatewayListeners.All(v.read) {
		x.Apply(routing.Change{Listeners: row.Object})
	}
	for row := range v.GatewayRoutes.All(v.read) {
		x.Apply(routing.Change{Route: row.Object})
	}
	return x
}

// byMeshRoutes follows a connection to a Service port that is the parent of routes.
func (e *explainer) byMeshRoutes(tr trace, f *lb.Frontend, own []netip.AddrPort) ([]trace, error) {
	service := f.ServicePort.Service
	namespace := tr.from.Labels[identity.NamespaceLabel]
	port := routing.ServicePort{Service: service, Port: f.ServicePort.Port}
	if tr, admitted := e.pastService(tr, port); !admitted {
		return []trace{tr}, nil
	}
	if tr.leg.ServerName != "" || tr.leg.Query != "" || !e.routes().AppliesInMesh(port, namespace) {
		return e.toBackends(tr, service, own)
	}
	if tr.from.Kind == policy.Pod { // The datapath admits it before the proxy sees a request.
		for _, b := range e.distinctBackends(own) {
			c := tr.newCheck(policy.Egress, b.namedEnd, b.port)
			c.Request = ""
			tr.oneOf = append(tr.oneOf, c)
		}
	}
	if tr.leg.Request == "" {
		all, _ := e.toBackends(tr, service, own) // A parent needs no backends.
		return append(all, e.byEveryRule(tr, f.ServicePort.Family, e.meshParent(port, namespace))...), nil
	}
	if _, err := policy.ParsePattern(tr.leg.To); err == nil {
		tr.leg.host = tr.leg.To
	}
	tr = tr.forwarding(f.Address)
	tr.leg.forwardInMesh(e.routes().KeepsForwarded(port, namespace))
	r, err := tr.leg.parse()
	var found match.Result
	if err == nil {
		found, _, err = e.routes().FindInMesh(port, namespace, &r)
	}
	return e.byResult(tr, f.ServicePort.Family, &r, found, err), nil
}

// meshParent selects the parents that apply to a namespace's clients.
func (v view) meshParent(port routing.ServicePort, namespace string) func(routing.Parent) bool {
	of := func(clients string) func(routing.Parent) bool {
		return func(p routing.Parent) bool { return p.Service == port && p.Clients == clients }
	}
	for row := range v.GatewayRoutes.All(v.read) {
		if slices.ContainsFunc(row.Object.Parents, of(namespace)) {
			return of(namespace)
		}
	}
	return of("")
}

// byEveryRule returns the traces to all backends of some parents' routes, for a
// question without a request.
func (e *explainer) byEveryRule(tr trace, family lb.Family, parent func(routing.Parent) bool) (all []trace) {
	seen := map[routing.ServicePort]bool{}
	for row := range e.GatewayRoutes.All(e.read) {
		if !slices.ContainsFunc(row.Object.Parents, parent) {
			continue
		}
		for _, rule := range row.Object.Rules {
			for _, b := range rule.Backends {
				if serves(b) && rule.Closed == nil && !seen[b.ServicePort] && len(all) < maxTraces {
					seen[b.ServicePort] = true
					all = append(all, e.toRouteBackend(tr, family, row.Object.ID, b)...)
				}
			}
		}
	}
	if len(all) == 0 {
		return []trace{tr.withStep("no route has a backend")}
	}
	return all
}

func serves(b routing.Backend) bool { return b.Weight > 0 && b.Invalid == "" }

// byResult follows a request through the rule that has matched it.
func (e *explainer) byResult(
	tr trace, family lb.Family, r *match.Request, found match.Result, err error,
) (all []trace) {
	switch {
	case err != nil:
		return []trace{tr.withStep("the proxy responds with 400: %v", err)}
	case found.ToHTTPS:
		return []trace{tr.withStep("the proxy redirects it to HTTPS")}
	case found.Entry == nil:
		return []trace{tr.withStep("the proxy responds with 404: no route matches")}
	}
	rule := found.Entry.Rule
	if rule.Closed != nil {
		return []trace{tr.withStep("%s responds with %d: %s", rule.Route.ID, rule.Closed.Status, rule.Closed.Reason)}
	}
	tr.leg.setPath(r.Path, r.Query)
	if found.KeepsSlashes {
		tr.leg.setPath(r.Unmerged, r.Query)
	} else {
		r.Unmerged = nil
	}
	tr, forwarded := tr.filtered(rule.Filters, found.Entry, r)
	if !forwarded {
		return []trace{tr}
	}
	backends := rule.Backends
	if found.Canary != nil && found.Canary.Closed == nil {
		backends = slices.Concat(backends, found.Canary.Backends)
	}
	for _, b := range backends {
		if !serves(b) {
			continue
		}
		if tr, forwarded := tr.filtered(b.Filters, found.Entry, r); forwarded {
			all = append(all, e.toRouteBackend(tr, family, rule.Route.ID, b)...)
		} else {
			all = append(all, tr)
		}
	}
	if len(all) == 0 {
		return []trace{tr.withStep("%s responds with 500: its rule has no valid backend", rule.Route.ID)}
	}
	return all
}

// toRouteBackend prefers a family, as the proxy does.
func (e *explainer) toRouteBackend(tr trace, family lb.Family, route routing.ID, b routing.Backend) (all []trace) {
	if b.External != "" {
		return []trace{tr.withStep("%s sends it to %s, outside the mesh", route, b.External)}
	}
	if tr, admitted := e.pastService(tr, b.ServicePort); !admitted {
		return []trace{tr}
	}
	tr.leg.Checked = e.authenticates(b.ServicePort) || (tr.leg.Checked && tr.dialed.Namespace == b.Service.Namespace)
	var targets []netip.AddrPort
	for _, f := range []lb.Family{family, lb.IPv4, lb.IPv6} {
		if len(targets) == 0 {
			targets = e.inScope(tr.from, e.targets(b.Key(l4.TCP, f), ""))
			tr.leg.IPv6 = f == lb.IPv6
		}
	}
	if tr.leg.Request != "" {
		tr = tr.withStep("%s sends %s to %s", route, tr.leg.Request, b.Service)
	} else {
		tr = tr.withStep("%s sends it to %s", route, b.Service)
	}
	for _, to := range e.distinctBackends(targets) {
		// The client's rules see the request, and the backend's see the proxy's TLS.
		tr := tr.withEgress(to.namedEnd, to.port)
		if tr.gatewayNode != nil && to.Kind == policy.RemoteNode &&
			(!e.cfg.Node.Chained || to.node == tr.gatewayNode.node) {
			tr.from = *tr.gatewayNode // Outside the pod network it has no identity of its own.
		}
		if b.TLS != nil {
			tr.leg.ServerName = cmp.Or(b.TLS.Hostname, to.Address.String())
		}
		all = append(all, tr.deliveredTo(to.namedEnd, to.port))
	}
	if len(all) == 0 {
		return []trace{tr.withStep("%s has no backend", b.Service)}
	}
	return all
}

// filtered applies a route's filters, and reports whether they forward the request.
func (tr trace) filtered(filters []routing.Filter, entry *match.Entry, r *match.Request) (_ trace, forwarded bool) {
	route := entry.Rule.Route.ID
	for _, f := range filters {
		switch {
		case f.RequestHeaders != nil:
			tr.leg.editHeaders(f.RequestHeaders)
		case f.Redirect != nil && (!f.Redirect.IfPlain || !tr.leg.origin.HTTPS):
			return tr.withStep("%s responds with a redirect", route), false
		case f.Respond != nil:
			return tr.withStep("%s responds with %d", route, f.Respond.Status), false
		case f.Sources != nil && !f.Sources.Admits(tr.leg.origin.Address):
			return tr.rejectedBy("the source ranges of %s exclude %s", route, tr.leg.origin.Address), false
		case f.Rewrite != nil:
			if f.Rewrite.Hostname != "" {
				tr.leg.setHeader("Host", f.Rewrite.Hostname)
			}
			if f.Rewrite.Path == nil {
				continue
			}
			path := r.Path
			if r.Unmerged != nil && f.Rewrite.Path.Prefix {
				path = r.Unmerged
			}
			path, ok := entry.EditPath(nil, path, f.Rewrite.Path)
			if !ok {
				return tr.withStep("%s responds with 400: the rewritten path is ambiguous", route), false
			}
			tr.leg.setPath(path, r.Query)
		}
	}
	return tr, true
}

// forwarding records the client of a routing proxy. If the request has no Host,
// it sets the one that a client would send: the name that it used, or else the
// address.
func (tr trace) forwarding(address netip.Addr) trace {
	q := &tr.leg
	q.origin = match.Origin{Address: tr.from.Address, Chain: tr.from.Address.String(), HTTPS: q.ServerName != ""}
	if q.Request != "" && q.request().Host() == nil {
		q.setHeader("Host", q.hostHeader(cmp.Or(q.ServerName, q.host, address.String())))
	}
	return tr
}
