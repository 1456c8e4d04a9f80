package redact

import (
	"cmp"
	"slices"

	"causeway/observe/api"
)

// Gateways keeps the user's gateways and routes. The gateways of other namespaces to
// which those routes are attached become one, without names and addresses.
func (v View) Gateways(from api.GatewayList) api.GatewayList {
	list := listed(from)
	replace(&list.Incomplete)
	all := list.Gateways
	list.Gateways = []api.Gateway{}
	others := api.Gateway{Kind: "Gateway", Name: Others}
	for _, g := range all {
		listeners := g.Listeners
		g.Listeners = nil
		to := &g
		if g.Namespace != "" && !v.Has(g.Namespace) {
			to = &others
		}
		for _, l := range listeners {
			to.Listeners = v.addListener(to.Listeners, l, v.Has(cmp.Or(l.From.Namespace, g.Namespace)))
		}
		if v.Has(g.Namespace) || len(g.Listeners) > 0 {
			list.Gateways = append(list.Gateways, g)
		}
	}
	if len(others.Listeners) > 0 {
		list.Gateways = append(list.Gateways, others)
	}
	list.Routes = keep(list.Routes, func(r api.GatewayRoute) bool { return v.Has(r.Namespace) })
	for i := range list.Routes {
		v.gatewayRoute(&list.Routes[i])
	}
	list.ServiceRoutes = keep(list.ServiceRoutes, func(r api.ServiceRoute) bool { return v.Has(r.Route.Namespace) })
	for i, r := range list.ServiceRoutes {
		if !v.owns(r.Service) {
			list.ServiceRoutes[i].Service = Others
		}
	}
	list.Problems = keep(list.Problems, func(o api.GatewayObject) bool { return v.Has(o.Namespace) })
	for i := range list.Problems {
		list.Problems[i].Problems = []string{"It has a problem. " + adminOnly}
	}
	return list
}

// addListener adds a listener if it is the user's. Of another, it adds the port if
// the user's routes are attached to it.
func (v View) addListener(to []api.GatewayListener, l api.GatewayListener, own bool) []api.GatewayListener {
	attached := len(l.Routes)
	l.Routes = keep(l.Routes, func(r api.ObjectRef) bool { return v.Has(r.Namespace) })
	l.Certificates = keep(l.Certificates, func(c api.GatewayCertificate) bool { return v.Has(c.Namespace) })
	if own {
		if len(l.Routes) < attached { // Their requests would otherwise seem to match no route.
			l.Routes = append(l.Routes, api.ObjectRef{Kind: "Route", Name: Others})
		}
		return append(to, l)
	}
	if len(l.Routes) == 0 {
		return to
	}
	i := slices.IndexFunc(to, func(o api.GatewayListener) bool {
		return o.Name == hiddenText && o.Protocol == l.Protocol && o.Port == l.Port
	})
	if i < 0 {
		i = len(to)
		to = append(to, api.GatewayListener{Name: hiddenText, Protocol: l.Protocol, Port: l.Port})
	}
	for _, r := range l.Routes {
		if !slices.Contains(to[i].Routes, r) {
			to[i].Routes = append(to[i].Routes, r)
		}
	}
	for _, c := range l.Certificates {
		if !slices.ContainsFunc(to[i].Certificates, func(o api.GatewayCertificate) bool { return o.ObjectRef == c.ObjectRef }) {
			to[i].Certificates = append(to[i].Certificates, c)
		}
	}
	return to
}

// gatewayRoute removes the backends in other namespaces. The route's problems may be
// about those. An invalid reference may have no name at all.
func (v View) gatewayRoute(r *api.GatewayRoute) {
	foreign := func(b api.RouteBackend) bool { return !v.owns(b.Service) }
	invalid := slices.ContainsFunc(r.Backends, func(b api.RouteBackend) bool { return foreign(b) && b.Invalid != "" })
	if invalid || (len(r.Problems) > 0 && slices.ContainsFunc(r.Backends, foreign)) {
		r.Problems = []string{"A rule responds with an error: see the route's status in Kubernetes."}
	}
	r.Backends = slices.DeleteFunc(r.Backends, foreign)
}
