package policies

import (
	"cmp"
	"net/netip"
	"slices"

	"causeway/identity"
	"causeway/internal/routing"
	"causeway/internal/routing/match"
	"causeway/lb"
	"causeway/policy"
)

// index builds what a proxy builds from the same rows.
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
func (e *explainer) byMeshRoutes(w way, f *lb.Frontend, own []netip.AddrPort) ([]way, error) {
	service, namespace := f.ServicePort.Service, w.from.Labels[identity.NamespaceLabel]
	port := routing.ServicePort{Service: service, Port: f.ServicePort.Port}
	if w.leg.ServerName != "" || w.leg.Query != "" || !e.routes().AppliesInMesh(port, namespace) {
		return e.toBackends(w, service, own)
	}
	if w.from.Kind == policy.Pod { // The datapath admits it before the proxy sees a request.
		for _, b := range e.kindsOf(own) {
			c := w.checkOf(policy.Egress, b.place, b.port)
			c.Request = ""
			w.oneOf = append(w.oneOf, c)
		}
	}
	if w.leg.Request == "" {
		all, _ := e.toBackends(w, service, own) // A parent needs no backends.
		return append(all, e.byEveryRule(w, f.ServicePort.Family, e.meshParent(port, namespace))...), nil
	}
	if _, err := policy.ParsePattern(w.leg.To); err == nil {
		w.leg.host = w.leg.To
	}
	w = w.forwarding(f.Address)
	w.leg.forwardInMesh()
	r, err := w.leg.parse()
	var found match.Result
	if err == nil {
		found, _, err = e.routes().FindInMesh(port, namespace, &r)
	}
	return e.byResult(w, f.ServicePort.Family, &r, found, err), nil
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

// byEveryRule returns the ways to all backends of some parents' routes, for a
// question without a request.
func (e *explainer) byEveryRule(w way, family lb.Family, parent func(routing.Parent) bool) (all []way) {
	seen := map[routing.ServicePort]bool{}
	for row := range e.GatewayRoutes.All(e.read) {
		if !slices.ContainsFunc(row.Object.Parents, parent) {
			continue
		}
		for _, rule := range row.Object.Rules {
			for _, b := range rule.Backends {
				if serves(b) && rule.Closed == nil && !seen[b.ServicePort] && len(all) < mostWays {
					seen[b.ServicePort] = true
					all = append(all, e.toRouteBackend(w, family, row.Object.ID, b)...)
				}
			}
		}
	}
	if len(all) == 0 {
		return []way{w.through("no route has a backend")}
	}
	return all
}

func serves(b routing.Backend) bool { return b.Weight > 0 && b.Invalid == "" }

// byResult follows a request through the rule that has matched it.
func (e *explainer) byResult(w way, family lb.Family, r *match.Request, found match.Result, err error) (all []way) {
	switch {
	case err != nil:
		return []way{w.through("the proxy responds with 400: %v", err)}
	case found.ToHTTPS:
		return []way{w.through("the proxy redirects it to HTTPS")}
	case found.Entry == nil:
		return []way{w.through("the proxy responds with 404: no route matches")}
	}
	rule := found.Entry.Rule
	if rule.Closed != nil {
		return []way{w.through("%s responds with %d: %s", rule.Route.ID, rule.Closed.Status, rule.Closed.Reason)}
	}
	w.leg.setPath(r.Path, r.Query)
	w, forwarded := w.filtered(rule.Filters, found.Entry, r)
	if !forwarded {
		return []way{w}
	}
	backends := rule.Backends
	if found.Canary != nil && found.Canary.Closed == nil {
		backends = slices.Concat(backends, found.Canary.Backends)
	}
	for _, b := range backends {
		if !serves(b) {
			continue
		}
		if w, forwarded := w.filtered(b.Filters, found.Entry, r); forwarded {
			all = append(all, e.toRouteBackend(w, family, rule.Route.ID, b)...)
		} else {
			all = append(all, w)
		}
	}
	if len(all) == 0 {
		return []way{w.through("%s responds with 500: its rule has no valid backend", rule.Route.ID)}
	}
	return all
}

// toRouteBackend prefers a family, as the proxy does.
func (e *explainer) toRouteBackend(w way, family lb.Family, route routing.ID, b routing.Backend) (all []way) {
	var targets []netip.AddrPort
	for _, f := range []lb.Family{family, lb.IPv4, lb.IPv6} {
		if len(targets) == 0 {
			targets, w.leg.IPv6 = e.targets(b.Key(lb.TCP, f), ""), f == lb.IPv6
		}
	}
	if w.leg.Request != "" {
		w = w.through("%s sends %s to %s", route, w.leg.Request, b.Service)
	} else {
		w = w.through("%s sends it to %s", route, b.Service)
	}
	for _, to := range e.kindsOf(targets) {
		// The client's rules see the request, and the backend's see the proxy's TLS.
		w := w.leaving(to.place, to.port)
		if w.gatewayNode != nil && to.Kind == policy.RemoteNode && (!e.cfg.Node.Chained || to.node == w.gatewayNode.node) {
			w.from = *w.gatewayNode // Outside the pod network it has no identity of its own.
		}
		if b.TLS != nil {
			w.leg.ServerName = cmp.Or(b.TLS.Hostname, to.Address.String())
		}
		all = append(all, w.arriving(to.place, to.port))
	}
	if len(all) == 0 {
		return []way{w.through("%s has no backend", b.Service)}
	}
	return all
}

// filtered applies a route's filters, and reports whether they forward the request.
func (w way) filtered(filters []routing.Filter, entry *match.Entry, r *match.Request) (_ way, forwarded bool) {
	route := entry.Rule.Route.ID
	for _, f := range filters {
		switch {
		case f.RequestHeaders != nil:
			w.leg.editHeaders(f.RequestHeaders)
		case f.Redirect != nil && (!f.Redirect.IfPlain || !w.leg.origin.HTTPS):
			return w.through("%s responds with a redirect", route), false
		case f.Sources != nil && !f.Sources.Admits(w.leg.origin.Address):
			return w.rejecting("the source ranges of %s exclude %s", route, w.leg.origin.Address), false
		case f.Rewrite != nil:
			if f.Rewrite.Hostname != "" {
				w.leg.setHeader("Host", f.Rewrite.Hostname)
			}
			if f.Rewrite.Path == nil {
				continue
			}
			path, ok := entry.EditPath(nil, r.Path, f.Rewrite.Path)
			if !ok {
				return w.through("%s responds with 400: the rewritten path is ambiguous", route), false
			}
			w.leg.setPath(path, r.Query)
		}
	}
	return w, true
}

// forwarding notes the client of a proxy that routes, and gives its request the
// Host that a client would send: a name that it uses, or else the address.
func (w way) forwarding(address netip.Addr) way {
	q := &w.leg
	q.origin = match.Origin{Address: w.from.Address, Chain: w.from.Address.String(), HTTPS: q.ServerName != ""}
	if q.Request != "" && q.request().Host() == nil {
		host := cmp.Or(q.ServerName, q.host, netip.AddrPortFrom(address, q.Port).String())
		q.setHeader("Host", host)
	}
	return w
}
