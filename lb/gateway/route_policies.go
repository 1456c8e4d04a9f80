package gateway

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// This file holds the access controls of HTTPRoutes and GRPCRoutes: the policies
// that target them or that they refer to, and what keeps a faulty route closed.

// routeGuards is a route builder's state for them.
type routeGuards struct {
	policies *policySet
	// referenced is what the policies of ExtensionRefs have added to the row.
	referenced int
	// section is the name of the rule that is being built, or "".
	section string
	// closed has a message for each cause of closed rules.
	closed []string
	// direct has the directClients of the policies of ExtensionRefs.
	direct []json.RawMessage
}

// errClosed marks a filter whose policy closes its rule.
type errClosed struct{ *problem }

func (e errClosed) Error() string { return e.message }

// loadPolicies must precede the rules.
func (b *routeBuilder) loadPolicies(o Object) {
	var names []string
	switch o := o.(type) {
	case *gatewayv1.HTTPRoute:
		for _, rule := range o.Spec.Rules {
			names = append(names, string(valueOr(rule.Name, "")))
		}
	case *gatewayv1.GRPCRoute:
		for _, rule := range o.Spec.Rules {
			names = append(names, string(valueOr(rule.Name, "")))
		}
	}
	b.policies = b.run.policiesFor(b.row.ID, names)
	b.policies.fit(append(names, ""), maxPolicyBytes) // A route without rules has a default one.
}

// ancestors returns the Gateways and Services that the route is attached to.
func (b *routeBuilder) ancestors() (ids []routing.ID) {
	for _, a := range b.attachments {
		if a.rejected == nil {
			ids = append(ids, a.ancestor)
		}
	}
	return ids
}

// extensionRef returns the filters of the policy that a filter names.
func (b *routeBuilder) extensionRef(ref *gatewayv1.LocalObjectReference) ([]routing.Filter, error) {
	if ref.Group != routepolicy.Group || ref.Kind != routepolicy.Kind {
		b.unresolved = cmp.Or(b.unresolved, problemf(gatewayv1.RouteReasonInvalidKind,
			"filters of kind %.64s in group %.64q are not supported: the rule's requests get 500", ref.Kind, ref.Group))
		return nil, errUnresolvedFilter
	}
	id := routing.ID{Kind: routepolicy.Kind, Namespace: b.row.ID.Namespace, Name: string(ref.Name)}
	p, exists := resolvedPolicies.one(b.run, id, "")
	if !exists {
		b.unresolved = cmp.Or(b.unresolved,
			problemf("PolicyNotFound", "%s does not exist: the rule's requests get 500", id))
		return nil, errUnresolvedFilter
	}
	for _, ancestor := range b.ancestors() {
		policyUses.publish(b.run, policyUse(id, ancestor), "", struct{}{})
	}
	// A policy that also targets the rule must not count its requests twice.
	targetsRule := func(a attachedPolicy) bool { return a.age.id == id && a.covers(b.section) }
	if slices.ContainsFunc(b.policies.policies, targetsRule) {
		return nil, nil
	}
	for _, item := range p.direct {
		if !slices.ContainsFunc(b.direct, func(has json.RawMessage) bool { return slices.Equal(has, item) }) {
			b.direct = append(b.direct, item)
		}
	}
	if p.closed != nil {
		return nil, errClosed{p.closing()}
	}
	b.referenced += p.controlBytes + p.settingBytes
	if b.referenced > routing.MaxRow {
		return nil, fmt.Errorf("the route is too large with a copy of %s for each reference: split it", id)
	}
	b.publishOverrides(p.settings, nil)
	return sectionPolicy{controls: countedAt(b.row.ID, p.controls), settings: p.settings}.filters(), nil
}

// guards reports whether the rule being built has an access control, or a filter
// that may be one.
func (b *routeBuilder) guards(spec gatewayv1.HTTPRouteRule) bool {
	may := func(f gatewayv1.HTTPRouteFilter) bool {
		if ref := f.ExtensionRef; ref != nil && ref.Group == routepolicy.Group && ref.Kind == routepolicy.Kind {
			id := routing.ID{Kind: routepolicy.Kind, Namespace: b.row.ID.Namespace, Name: string(ref.Name)}
			p, exists := resolvedPolicies.one(b.run, id, "")
			return !exists || p.restricts()
		}
		return f.ExternalAuth != nil || f.ExtensionRef != nil ||
			f.Type == gatewayv1.HTTPRouteFilterExternalAuth || f.Type == gatewayv1.HTTPRouteFilterExtensionRef
	}
	return b.policies.restricts(b.section) || slices.ContainsFunc(spec.Filters, may) ||
		slices.ContainsFunc(spec.BackendRefs, func(ref gatewayv1.HTTPBackendRef) bool {
			return slices.ContainsFunc(ref.Filters, may)
		})
}

// applyPolicies merges the policies into a rule, or closes it. err is the rule's
// own error, and the result is what remains of it.
func (b *routeBuilder) applyPolicies(rule *routing.Rule, spec gatewayv1.HTTPRouteRule, err error) error {
	p := b.policies.at(b.section)
	if closed, is := errors.AsType[errClosed](err); is {
		p.closed = cmp.Or(p.closed, closed.problem)
		err = nil
	}
	switch {
	case p.closed != nil:
		*rule = routing.Rule{Name: rule.Name, Matches: rule.Matches, Closed: closedBy(p.closed)}
		b.noteClosed(p.closed.message)
	case err != nil:
		*rule = closedRule(*rule, err.Error())
		rule.Closed.Guards = b.guards(spec)
	default:
		rule.Filters = p.around(rule.Filters)
		b.publishOverrides(p.settings, rule.Backends)
	}
	return err
}

func (b *routeBuilder) noteClosed(why string) {
	if !slices.Contains(b.closed, why) {
		b.closed = append(b.closed, why)
	}
}

// publishOverrides tells the policies of listeners and Services which of their
// settings a rule's policy replaces.
func (b *routeBuilder) publishOverrides(settings []setting, backends []routing.Backend) {
	for _, s := range settings {
		note := func(target routing.ID, section string) {
			overrides.publish(b.run, target, "/"+s.field, struct{}{})
			overrides.publish(b.run, target, section+"/"+s.field, struct{}{})
		}
		for _, a := range b.attachments {
			for _, p := range a.parents {
				note(a.ancestor, p.Service.Port)
				if p.Listener.Name != "" {
					note(p.Listener.Of, p.Listener.Name)
				}
			}
		}
		for _, backend := range backends {
			note(serviceID(backend.Service), backend.Port)
		}
	}
}

func serviceID(name lb.Name) routing.ID {
	return routing.ID{Kind: routing.KindService, Namespace: name.Namespace, Name: name.Name}
}

// dropRule leaves out a rule whose matches are invalid. If it has an access control,
// its requests must not reach a broader rule, so it closes what it may have meant.
func (b *routeBuilder) dropRule(name string, spec gatewayv1.HTTPRouteRule, meant []routing.Match, err error) {
	if b.guards(spec) {
		rule := closedRule(routing.Rule{Name: name, Matches: meant}, err.Error())
		rule.Closed.Guards = true
		b.row.Rules = append(b.row.Rules, rule)
		err = fmt.Errorf("%w (it has an access control, so the requests that it may mean get 500)", err)
	}
	b.drop(name, err)
}

// widenHTTP returns valid matches for at least the requests that matches may mean.
func widenHTTP(matches []gatewayv1.HTTPRouteMatch) (out []routing.Match) {
	for _, spec := range matches {
		m, err := httpMatch(spec)
		if err != nil {
			m, err = httpMatch(gatewayv1.HTTPRouteMatch{Path: spec.Path})
		}
		if err != nil {
			m = startingAs(m.Path)
		}
		out = append(out, m)
	}
	return out
}

func widenGRPC(matches []gatewayv1.GRPCRouteMatch) (out []routing.Match) {
	for _, spec := range matches {
		m, err := grpcMatch(spec)
		if err != nil {
			m, err = grpcMatch(gatewayv1.GRPCRouteMatch{Method: spec.Method})
		}
		if err != nil {
			m = startingAs("/" + strings.TrimPrefix(m.GRPC.Service, "."))
		}
		out = append(out, m)
	}
	return out
}

// literalPath is the start of a path or expression, up to the last character that
// can mean only itself.
var literalPath = regexp.MustCompile(`^\^?/?((?:[A-Za-z0-9_-]+/?)*)(.?)`)

// startingAs matches every path that starts as a malformed one does. It is an
// expression, so that it outranks all prefixes.
func startingAs(path string) routing.Match {
	parts := literalPath.FindStringSubmatch(fmt.Sprintf("%.256s", path))
	start := parts[1]
	if strings.Contains(path, "|") || strings.Contains(path, "..") {
		start = ""
	} else if start != "" && strings.ContainsAny(parts[2], "*?{") {
		start = start[:len(start)-1]
	}
	return routing.Match{PathType: routing.Regex, Path: "/" + strings.TrimSuffix(start, "/") + ".*"}
}

// closeRejected keeps the parents closed that a route with an access control was
// meant for, but is not served on. A Service would otherwise be served at L4. An
// unknown field of a parentRef counts as an access control for that parent.
func (b *routeBuilder) closeRejected() {
	restricts := b.row.Restricts()
	row := routing.Route{ID: b.row.ID, Created: b.row.Created}
	for i := range b.attachments {
		a := &b.attachments[i]
		parents := a.parents
		switch {
		case len(a.withheld) > 0:
			parents = slices.DeleteFunc(a.withheld, func(p routing.Parent) bool {
				return p.Listener.Name == "" && b.conflictWithEnvoy(p) != ""
			})
		case !restricts:
			continue
		case a.rejected != nil:
			parents = b.unservedPorts(a)
		case b.rejected == nil:
			continue
		}
		for _, p := range parents {
			// Without its hostnames, the route would close those of others.
			if p.Listener.Name != "" && len(p.Hostnames) == 0 && b.row.Parents == nil && b.rejected != nil {
				continue
			}
			same := func(q routing.Parent) bool { return p.Listener == q.Listener && p.Service == q.Service }
			a.closed = true
			if !slices.ContainsFunc(row.Parents, same) {
				row.Parents = append(row.Parents, p)
			}
		}
	}
	if len(row.Parents) == 0 {
		return
	}
	row.ID.Name += "/closed"
	if b.rejected != nil {
		row.ID = b.row.ID // It replaces the route's last row in one step.
		b.policies.state.closed = cmp.Or(b.policies.state.closed,
			problemf(b.rejected.reason, "%s is not accepted", b.row.ID))
	}
	closed := closedRule(routing.Rule{}, "the route is not accepted").Closed
	closed.Guards = true
	for _, rule := range b.row.Rules {
		row.Rules = append(row.Rules, routing.Rule{Name: rule.Name, Matches: rule.Matches, Closed: closed})
	}
	b.run.guardPods(&row, b.directClients())
	if b.run.row(routing.Change{Route: new(row)}) != nil {
		row.Rules = []routing.Rule{{Matches: []routing.Match{startingAs("/")}, Closed: closed}}
		b.run.writeGuardedRow(&row) // Only thousands of hostnames would not fit.
	}
}

// unservedPorts returns the HTTP ports of the route's own Service, if the parentRef
// names none that exists. A route cannot close another namespace's Service.
func (b *routeBuilder) unservedPorts(a *attachment) (parents []routing.Parent) {
	if a.consumer || a.rejected.reason != string(gatewayv1.RouteReasonNoMatchingParent) || !a.inMesh() {
		return nil
	}
	s, _ := b.run.refs().service(a.ancestor)
	for _, port := range s.ports {
		p := routing.Parent{Service: port.ref}
		served := slices.ContainsFunc(b.row.Parents, func(q routing.Parent) bool { return q.Service == p.Service })
		if port.mayBeHTTP() && !served && b.conflictWithEnvoy(p) == "" {
			parents = append(parents, p)
		}
	}
	return parents
}

func (a *attachment) inMesh() bool {
	return a.ancestor.Kind == routing.KindService || a.ancestor.Kind == kindServiceImport
}

// guardConditions says what a parent's requests get that Accepted does not.
func (b *routeBuilder) guardConditions(a attachment) (conditions []metav1.Condition) {
	why := "requests get 503, because " + strings.Join(b.closed, "; ")
	if a.closed {
		why = "the route has an access control and is not accepted, so the requests that it may mean get 500"
	}
	if a.closed || (len(b.closed) > 0 && a.rejected == nil) {
		conditions = append(conditions, raised(routepolicy.ConditionClosed, &problem{reasonClosed, why}))
	}
	if a.bypass != "" {
		conditions = append(conditions, outcome(ConditionEnforced, &problem{ReasonBypass, a.bypass}))
	}
	return conditions
}

// finishGuards follows the route's row.
func (b *routeBuilder) finishGuards() {
	b.closeRejected()
	for i := range b.attachments {
		if a := &b.attachments[i]; a.inMesh() && b.row.Restricts() {
			a.bypass = b.guardService(a)
			b.policies.state.bypass = cmp.Or(b.policies.state.bypass, a.bypass)
		}
	}
	b.policies.state.unserved = b.rejected != nil || len(b.ancestors()) == 0
	b.policies.publish(b.run)
}

// guardService guards the parent of a route with an access control, and returns how
// clients can still avoid that.
func (b *routeBuilder) guardService(a *attachment) (bypass string) {
	if a.ancestor.Namespace != b.row.ID.Namespace {
		return consumerBypass
	}
	b.run.guard(a.ancestor)
	for _, p := range a.parents {
		bypass = cmp.Or(bypass, b.run.bypassOfRules(p.Service))
	}
	return joinWays(b.run.bypassOf(a.ancestor, &b.row), bypass)
}

// guardedPorts has a value for each row whose rules restrict a Service's port, the
// part. A route of another namespace would take the place of such rules.
var guardedPorts = newTopic[struct{}]("guarded ports")

func (r *run) publishGuardedPorts(route *routing.Route) {
	if len(route.Rules) == 0 || !route.InMesh() || !route.Restricts() {
		return
	}
	for _, p := range route.Parents {
		if p.Listener.Name == "" && p.Clients == "" {
			guardedPorts.publish(r, serviceID(p.Service.Service), p.Service.Port, struct{}{})
		}
	}
}

func (r *run) isGuarded(p routing.ServicePort) bool {
	return guardedPorts.count(r, serviceID(p.Service), p.Port) > 0
}
