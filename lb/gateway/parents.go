package gateway

import (
	"cmp"
	"slices"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/l4"
	"causeway/internal/unknownfields"
	"causeway/lb"
	"causeway/lb/routing"
)

// parent is what routes depend on of a Gateway or ListenerSet. It omits whether
// a listener is served, so that a missing Secret does not rewrite every route.
type parent struct {
	gateway   routing.ID
	listeners []attachPoint
}

type attachPoint struct {
	name, hostname string
	port           uint16
	passthrough    bool
	kinds          []string
	namespaces     namespaces
}

var (
	parents = newTopic[parent]("parents")
	// attachedRoutes has a value for each accepted route of a listener, the part.
	attachedRoutes = newTopic[struct{}]("attached routes")
)

func publishParent(r *run, id routing.ID, group listenerGroup) {
	p := parent{gateway: group.gateway}
	for _, l := range group.listeners {
		p.listeners = append(p.listeners, attachPoint{l.Name, l.Hostname, l.Port, l.Passthrough, l.kinds, l.namespaces})
	}
	parents.publish(r, id, "", p)
}

// attachment is the outcome of a parentRef that concerns us.
type attachment struct {
	// ref has the CRD's defaults, as the API server adds them to a status.
	ref      gatewayv1.ParentReference
	rejected *problem
	parents  []routing.Parent
	// withheld has the parents instead, if the parentRef has an unknown field.
	withheld []routing.Parent
	// ancestor is the Gateway or Service, for the status of policies.
	ancestor routing.ID
	// consumer is set for a Service in another namespace.
	consumer bool
	// terminates is set unless TLS passes through all of the listeners.
	terminates bool
	// closed is set if the route is not accepted, and closes its requests instead.
	closed bool
	// bypass says how a Service's clients can avoid the route's access controls.
	bypass string
}

// attach evaluates the parentRefs of a route, ignoring other controllers'.
func (r *run) attach(
	id routing.ID, spec *gatewayv1.CommonRouteSpec, hostnames []string, unknown unknownfields.List,
) (out []attachment) {
	refs := slices.Clip(spec.ParentRefs)
	if spec.UseDefaultGateways == gatewayv1.GatewayDefaultScopeAll {
		for _, g := range defaultGateways.all(r, routing.ID{}, "") {
			refs = append(refs, gatewayv1.ParentReference{Namespace: new(gatewayv1.Namespace(g.Namespace)), Name: gatewayv1.ObjectName(g.Name)})
		}
	}
	for i, ref := range refs {
		to := refer(ref.Group, ref.Kind, ref.Namespace, ref.Name, gatewayIn(id.Namespace))
		ref = *ref.DeepCopy()
		ref.Group, ref.Kind = new(gatewayv1.Group(to.group)), new(gatewayv1.Kind(to.Kind))
		if slices.ContainsFunc(out, func(a attachment) bool { return sameParent(a.ref, ref) }) {
			continue
		}
		a := attachment{ref: ref, ancestor: to.ID}
		if to.isService() {
			a.rejected = a.toService(r, id, to.ID)
		} else if p, ours := parents.one(r, to.ID, ""); ours && to.group == gatewayv1.GroupName {
			a.ancestor = p.gateway
			a.rejected = a.toListeners(r, id, hostnames, to.ID, p.listeners)
		} else {
			continue
		}
		if p := unknownProblem(gatewayv1.RouteReasonUnsupportedValue, unknown.In("spec.parentRefs[%d]", i)); p != nil {
			a.rejected = p
			a.withheld = a.parents
			a.parents = nil
		}
		out = append(out, a)
	}
	return out
}

func sameParent(a, b gatewayv1.ParentReference) bool {
	return refer(a.Group, a.Kind, a.Namespace, a.Name, gatewayIn("")) == refer(b.Group, b.Kind, b.Namespace, b.Name, gatewayIn("")) &&
		valueOr(a.SectionName, "") == valueOr(b.SectionName, "") && valueOr(a.Port, 0) == valueOr(b.Port, 0)
}

// selects reports whether the parentRef selects a listener or Service port.
func (a *attachment) selects(name string, port int32) bool {
	return string(valueOr(a.ref.SectionName, gatewayv1.SectionName(name))) == name && valueOr(a.ref.Port, port) == port
}

func (a *attachment) toListeners(
	r *run, route routing.ID, hostnames []string, to routing.ID, listeners []attachPoint,
) *problem {
	var selected, allowed bool
	for _, l := range listeners {
		if !a.selects(l.name, int32(l.port)) {
			continue
		}
		selected = true
		if !slices.Contains(l.kinds, route.Kind) ||
			!r.refs().selects(l.namespaces, to.Namespace, route.Namespace) {
			continue
		}
		allowed = true
		if common, ok := intersect(l.hostname, hostnames); ok {
			a.parents = append(a.parents, routing.Parent{Listener: routing.ListenerKey{Of: to, Name: l.name}, Hostnames: common})
			a.terminates = a.terminates || !l.passthrough
		}
	}
	switch {
	case len(listeners) == 0:
		return problemf(gatewayv1.RouteReasonNoMatchingParent, "%s is not accepted", to)
	case !selected:
		return problemf(gatewayv1.RouteReasonNoMatchingParent, "%s has no listener with this sectionName and port", to)
	case !allowed:
		return problemf(gatewayv1.RouteReasonNotAllowedByListeners, "no selected listener of %s allows a %s from namespace %s: see its protocol and allowedRoutes", to, route.Kind, route.Namespace)
	case len(a.parents) == 0:
		return problemf(gatewayv1.RouteReasonNoMatchingListenerHostname, "no hostname of the route matches a listener of %s", to)
	}
	return nil
}

// intersect returns the names that both a listener and a route match, and false
// if there is none. An empty list or listener name matches all.
func intersect(listener string, route []string) (common []string, ok bool) {
	switch {
	case listener == "":
		return route, true
	case len(route) == 0:
		return []string{listener}, true
	}
	covers := func(pattern, name string) bool {
		return pattern == name || (pattern[0] == '*' && strings.HasSuffix(name, pattern[1:]))
	}
	for _, name := range route {
		if covers(name, listener) {
			name = listener
		}
		if covers(listener, name) && !slices.Contains(common, name) {
			common = append(common, name)
		}
	}
	return common, len(common) > 0
}

func (a *attachment) toService(r *run, route, to routing.ID) *problem {
	a.consumer = to.Namespace != route.Namespace
	a.terminates = true
	s, exists := r.refs().service(to)
	switch {
	case route.Kind != routing.KindHTTPRoute && route.Kind != routing.KindGRPCRoute:
		return problemf(gatewayv1.RouteReasonNotAllowedByListeners, "a %s can be the parent of only an HTTPRoute or GRPCRoute", to.Kind)
	case !exists:
		return problemf(gatewayv1.RouteReasonNoMatchingParent, "%s does not exist", to)
	case s.headless || s.externalName:
		return problemf(gatewayv1.RouteReasonUnsupportedValue, "%s has no cluster IP for the route to apply to", to)
	}
	for _, p := range s.ports {
		// A route for the whole Service leaves out ports that are known not to be HTTP.
		opaque := a.ref.Port == nil && a.ref.SectionName == nil && lb.ParseAppProtocol(cmp.Or(p.appProtocol, p.name)) == lb.AppTCP
		if p.protocol != l4.TCP || opaque || !a.selects(p.name, p.number) {
			continue
		}
		attached := routing.Parent{Service: p.ref}
		if a.consumer && r.isGuarded(p.ref) {
			a.parents = nil
			return problemf(gatewayv1.RouteReasonNotAllowedByListeners, "port %s of %s has a route with an access "+
				"control, which a route of another namespace cannot replace", p.ref.Port, to)
		}
		if a.consumer {
			attached.Clients = route.Namespace
		}
		a.parents = append(a.parents, attached)
	}
	if len(a.parents) == 0 {
		return problemf(gatewayv1.RouteReasonNoMatchingParent, "%s has no HTTP port with this sectionName and port", to)
	}
	return nil
}
