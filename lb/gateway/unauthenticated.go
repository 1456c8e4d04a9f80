package gateway

import (
	"fmt"
	"slices"
	"strings"

	"causeway/lb/gateway/internal/ingress"
	"causeway/lb/routing"
)

// As in Gateway API and Cilium, a Service's mesh routes and Envoy configurations do not apply to what
// other routes send there. Proxies would still let such requests pass the guards of the port's pods. This
// file makes the backend invalid instead, unless the requests have passed an authentication of their own.

// authenticators has the objects whose rules authenticate the clients of a Service's port, the part.
// Its values do not depend on any backend, so the tasks of the same stage that read it come to rest.
var authenticators = newTopic[routing.ID]("objects that authenticate a port")

// objectOf returns the ID of the object that a row belongs to.
func objectOf(row routing.ID) routing.ID {
	row.Name, _, _ = strings.Cut(row.Name, "/")
	return row
}

func (r *run) publishAuthenticator(route *routing.Route) {
	if len(route.Rules) == 0 {
		return
	}
	for _, port := range route.AuthenticatedPorts() {
		authenticators.publish(r, serviceID(port.Service), port.Port, objectOf(route.ID))
	}
}

// withoutUnauthenticated returns a row in which such backends are invalid. It does not modify route.
func (r *run) withoutUnauthenticated(route *routing.Route) *routing.Route {
	out := route
	for i, rule := range route.Rules {
		for j, b := range rule.Backends {
			if b.Invalid != "" || routing.AnyAuthenticates(rule.Filters) || routing.AnyAuthenticates(b.Filters) {
				continue
			}
			why := r.skippedAuthentication(route, b.ServicePort)
			if why == "" {
				continue
			}

			if out == route {
				out = new(*route)
				out.Rules = slices.Clone(route.Rules)
			}
			out.Rules[i].Backends = slices.Clone(out.Rules[i].Backends)
			out.Rules[i].Backends[j].Invalid = why
			if o := r.object(objectOf(route.ID)); o != nil {
				r.warn(o, ingress.ReasonBackend, "%s", why)
			}
		}
	}
	return out
}

// skippedAuthentication says which authentication a route's requests to a port would skip, or returns "".
func (r *run) skippedAuthentication(route *routing.Route, port routing.ServicePort) string {
	others := authenticators.all(r, serviceID(port.Service), port.Port)
	others = slices.DeleteFunc(others, func(id routing.ID) bool { return id == objectOf(route.ID) })
	if len(others) == 0 || r.policyAuthenticates(port) {
		return ""
	}

	isOpen := func(p routing.Parent) bool { return p.Service != port && !r.parentAuthenticates(p) }
	if !slices.ContainsFunc(route.Parents, isOpen) {
		return ""
	}
	return fmt.Sprintf("requests to port %s of %s fail, because they would skip the authentication of %s: "+
		"move that to a RoutePolicy for the Service, or authenticate here too", port.Port, serviceID(port.Service), others[0])
}

// policyAuthenticates reports whether a port's own filters authenticate. They apply to all routes.
func (r *run) policyAuthenticates(port routing.ServicePort) bool {
	return routing.AnyAuthenticates(r.policiesFor(serviceID(port.Service), nil).at(port.Port).controls)
}

func (r *run) parentAuthenticates(p routing.Parent) bool {
	if p.Service != (routing.ServicePort{}) {
		return r.policyAuthenticates(p.Service)
	}

	row, exists := rows.one(r, p.Listener.Of, string(routing.ListenerLists))
	return exists && slices.ContainsFunc(row.Listeners.Listeners, func(l routing.Listener) bool {
		verifiesClients := l.ClientCAs != "" && !l.InsecureFallback
		return l.Name == p.Listener.Name && (verifiesClients || routing.AnyAuthenticates(l.Filters))
	})
}
