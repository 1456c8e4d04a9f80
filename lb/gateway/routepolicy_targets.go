package gateway

import (
	"cmp"
	"fmt"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/gateway/internal/ingress"
	"causeway/lb/routing"
)

// This file applies RoutePolicies to listeners, Ingresses and Services. Routes are
// in route_policies.go.

// reasonClosed is the reason of conditions and Events about what a policy closes.
const reasonClosed = "PolicyNotEnforceable"

// applyPolicies sets the filters of a Gateway's or ListenerSet's listeners.
// The latter also get those of the policies for their whole Gateway.
func (g *listenerGroup) applyPolicies(r *run, id routing.ID) {
	own := r.policiesFor(id, g.names())
	inherited := &policySet{}
	if id != g.gateway && attachedPolicies.count(r, g.gateway, "") > 0 {
		parent, _ := mergedGroups.one(r, g.gateway, "")
		inherited = r.policiesFor(g.gateway, parent.names())
	}
	if len(own.policies)+len(inherited.policies) == 0 {
		return
	}
	// The listeners' own CAs may take much of the row.
	room := maxPolicyBytes
	for _, l := range g.listeners {
		room -= len(l.ClientCAs)
	}
	if len(own.policies) > 0 && len(inherited.policies) > 0 {
		room /= 2
	}
	own.fit(g.names(), room)
	inherited.fit(make([]string, len(g.listeners)), room)
	for i := range g.listeners {
		l := &g.listeners[i]
		p := own.at(l.Name)
		outer := inherited.at("")
		// The proxy lets the later of two settings win.
		p.controls = append(outer.controls, p.controls...)
		p.settings = append(outer.settings, p.settings...)
		p.closed = cmp.Or(outer.closed, p.closed)
		sortControls(p.controls)
		if why := l.cannotEnforce(p.controls); why != "" {
			own.closePart(l.Name, why)
			p.closed = cmp.Or(p.closed, &problem{reasonClosed, why})
		}
		if l.Protocol != routing.HTTP && l.Protocol != routing.HTTPS {
			p.settings = nil
		}
		l.Filters = p.filters()
		l.closed = p.closed
		if why := l.unusable(); why != nil && own.restricts(l.Name) {
			l.guarded = true
			own.closePart(l.Name, fmt.Sprintf("listener %s is not served: %s", l.Name, why.message))
		}
		if p.closed != nil && l.Protocol == routing.UDP {
			l.rejected = cmp.Or(l.rejected, problemf(gatewayv1.ListenerReasonUnsupportedValue, "%s", p.closed.message))
		}
	}
	if inherited.state.noSettings {
		r.warn(r.object(id), "SettingsIgnored", "some settings of the RoutePolicies of %s are ignored, because a copy "+
			"for each listener is too large", g.gateway)
	}
	own.state.unserved = g.rejected != nil
	own.publish(r)
}

func (g *listenerGroup) names() (names []string) {
	for _, l := range g.listeners {
		names = append(names, l.Name)
	}
	return names
}

// cannotEnforce says why a listener's protocol rules out one of the access
// controls, or returns "".
func (l *listener) cannotEnforce(controls []routing.Filter) string {
	switch {
	case l.Protocol == routing.HTTP, l.Protocol == routing.HTTPS, len(controls) == 0:
	case l.Protocol == routing.UDP:
		return fmt.Sprintf("listener %s is closed, because no RoutePolicy can be enforced for UDP", l.Name)
	case slices.ContainsFunc(controls, func(f routing.Filter) bool { return f.NeedsRequests() }):
		return fmt.Sprintf("listener %s is closed, because a RoutePolicy can enforce only sourceRanges and "+
			"connectionLimit for %s", l.Name, l.Protocol)
	}
	return ""
}

// applyPolicies merges policies into an Ingress's rules. ACME challenges are
// left as they are, so that certificates are still renewed.
func (t *ingressTask) applyPolicies() *policySet {
	set := t.run.policiesFor(idOf(t.ing), nil)
	if len(set.policies) == 0 {
		return set
	}
	set.fit(make([]string, len(t.accepted.Rules)), maxPolicyBytes)
	p := set.at("")
	rules := make([]routing.Rule, 0, len(t.accepted.Rules))
	for _, rule := range t.accepted.Rules {
		switch {
		case ingress.IsChallenge(rule):
		case rule.Canary != nil && set.restricts(""):
			set.closePart("", "a canary gets no requests, because only the policies of the main Ingress can be enforced")
			continue
		case rule.Canary != nil, rule.Closed != nil:
		case p.closed != nil:
			rule = ingress.Closed(rule, closedBy(p.closed))
		default:
			rule.Filters = p.around(rule.Filters)
		}
		rules = append(rules, rule)
	}
	t.accepted.Rules = rules
	if len(t.accepted.Passthrough) > 0 && set.restricts("") {
		// See [ingress.Options.Guarded].
		set.closePart("", "TLS is not passed through, because no RoutePolicy can be enforced for it")
	}
	t.run.warnClosed(t.ing, p.closed)
	if why := set.state.closedParts[""]; why != "" {
		t.run.warn(t.ing, reasonClosed, "%s", why)
	}
	return set
}

// warnClosed reports an Event on a target whose status has no place for it.
func (r *run) warnClosed(o Object, why *problem) {
	if why != nil {
		r.warn(o, reasonClosed, "%s. Requests get 503 until that is fixed", why.message)
	}
}

// applyServicePolicies publishes a row of filters for each port of a Service or
// ServiceImport that has any. Rows of their own keep a port covered at all times,
// however the policies change.
func applyServicePolicies(r *run, id routing.ID) {
	if id.Kind != routing.KindService && id.Kind != kindServiceImport {
		return
	}
	if slices.ContainsFunc(attachedPolicies.all(r, id, ""), attachedPolicy.restricts) {
		r.guard(id)
	}
	o, s, imported := r.policyService(id)
	if o == nil {
		return
	}
	var names []string
	for _, port := range s.ports {
		names = append(names, port.name)
	}
	set := r.policiesFor(id, names)
	restricts := slices.ContainsFunc(append(names, ""), set.restricts)
	for _, port := range imported.ports {
		if !slices.Contains(names, port.name) { // Only other clusters export it.
			s.ports = append(slices.Clip(s.ports), port)
		}
	}
	if s.externalName && restricts {
		set.state.closed = cmp.Or(set.state.closed, problemf(gatewayv1.PolicyReasonInvalid,
			"routes do not use %s, as no access control can be enforced for an ExternalName: target them", id))
	}
	for _, port := range s.ports {
		set.fit([]string{port.name}, maxPolicyBytes)
		if set.state.noSettings {
			break
		}
	}
	var written []*routing.Route
	for _, port := range s.ports {
		p := set.at(port.name)
		if why := r.missesClients(id, port.ref.Port, p.controls); why != "" {
			set.closePart(port.name, why)
			p.closed = cmp.Or(p.closed, &problem{reasonClosed, why})
		}
		r.warnClosed(o, p.closed)
		if !port.mayBeHTTP() {
			p.settings = nil
			if set.restricts(port.name) {
				why := fmt.Sprintf("port %s is closed to pods, because a RoutePolicy can be enforced only for plain "+
					"HTTP: name the other ports in sectionName", port.ref.Port)
				set.closePart(port.name, why)
				r.warn(o, reasonClosed, "%s", why)
			}
		}
		// No object's name has a slash.
		row := &routing.Route{ID: id, Created: ageOf(o).created, Filters: p.filters()}
		row.ID.Name += "/" + port.ref.Port
		row.Parents = []routing.Parent{{Service: port.ref}}
		for _, other := range imported.ports {
			if other.name == port.name && other.ref != port.ref {
				row.Parents = append(row.Parents, routing.Parent{Service: other.ref})
			}
		}
		if len(row.Filters) > 0 {
			r.guardPods(row, nil)
			r.writeGuardedRow(row)
			written = append(written, row)
		}
	}
	if restricts {
		set.state.bypass = r.bypassOf(id, written...)
	}
	set.publish(r)
}

// policyService returns a policy's target, or nil. A Service's policies also cover
// the ServiceImport of its name, which takes its place if it does not exist.
func (r *run) policyService(id routing.ID) (o Object, s, imported service) {
	importID := routing.ID{Kind: kindServiceImport, Namespace: id.Namespace, Name: id.Name}
	imported, _ = r.refs().service(importID)
	s, exists := r.refs().service(id)
	if !exists {
		return r.object(importID), imported, imported
	}
	return r.object(id), s, imported
}

// mayBeHTTP is false for a port that is known to carry something else, such as TLS.
func (p servicePort) mayBeHTTP() bool {
	return p.protocol == l4.TCP && lb.ParseAppProtocol(cmp.Or(p.appProtocol, p.name)) != lb.AppTCP
}
