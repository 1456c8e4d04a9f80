package gateway

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/unknownfields"
	"causeway/lb/routing"
)

// maxParents is Gateway API's limit for status.parents.
const maxParents = 32

// routeFields is what the kinds of routes have in common.
type routeFields struct {
	spec      *gatewayv1.CommonRouteSpec
	hostnames []gatewayv1.Hostname
	status    *gatewayv1.RouteStatus
}

func fieldsOf(o Object) routeFields {
	switch o := o.(type) {
	case *gatewayv1.HTTPRoute:
		return routeFields{&o.Spec.CommonRouteSpec, o.Spec.Hostnames, &o.Status.RouteStatus}
	case *gatewayv1.GRPCRoute:
		return routeFields{&o.Spec.CommonRouteSpec, o.Spec.Hostnames, &o.Status.RouteStatus}
	case *gatewayv1.TLSRoute:
		return routeFields{&o.Spec.CommonRouteSpec, o.Spec.Hostnames, &o.Status.RouteStatus}
	case *gatewayv1.TCPRoute:
		return routeFields{&o.Spec.CommonRouteSpec, nil, &o.Status.RouteStatus}
	case *gatewayv1.UDPRoute:
		return routeFields{&o.Spec.CommonRouteSpec, nil, &o.Status.RouteStatus}
	}
	return routeFields{} // the same kind in another version or group
}

// routeBuilder collects a route's rules and what is wrong with them.
type routeBuilder struct {
	run         *run
	row         routing.Route
	attachments []attachment
	// valid counts the rules that work. invalid has a problem for each other.
	valid   int
	invalid []*problem
	// rejected applies to all parents. unresolved is the first bad reference.
	rejected, unresolved *problem
	// misplaced is set if the route has a restriction that only another kind can enforce.
	misplaced error
	// unknown has the route's unknown fields that may restrict access.
	unknown unknownfields.List
	routeGuards
}

func translateRoute(r *run, id routing.ID) {
	o := r.object(id)
	fields := fieldsOf(o)
	if fields.spec == nil {
		return
	}
	b := routeBuilder{run: r, row: routing.Route{ID: id, Created: ageOf(o).created}}
	b.misplaced = misplacedRestriction(o)
	b.unknown = unknownIn(o)
	var hostnames []string
	for _, name := range fields.hostnames {
		if err := checkHostname(string(name), true); err != nil {
			b.rejected = cmp.Or(b.rejected, unsupported(err))
		} else if !slices.Contains(hostnames, string(name)) {
			hostnames = append(hostnames, string(name))
		}
	}
	b.attachments = r.attach(id, fields.spec, hostnames, b.unknown)
	if len(b.attachments) > 0 {
		r.reportUnknown(o)
		b.loadPolicies(o)
		b.addRules(o)
		b.yieldToEnvoy(o)
		b.publish()
		b.finishGuards()
		b.requestNames(o)
	}
	status := b.parentStatuses(o, fields.status.Parents)
	if !equality.Semantic.DeepEqual(status, fields.status.Parents) {
		o = o.DeepCopyObject().(Object)
		fieldsOf(o).status.Parents = status
		r.status(o)
	}
}

func unsupported(err error) *problem {
	return problemf(gatewayv1.RouteReasonUnsupportedValue, "%v", err)
}

func (b *routeBuilder) addRules(o Object) {
	var streams []gatewayv1.TCPRouteRule
	switch o := o.(type) {
	case *gatewayv1.HTTPRoute:
		if len(o.Spec.Rules) == 0 {
			b.addHTTPRule(0, gatewayv1.HTTPRouteRule{}) // the CRD's default
		}
		for i, rule := range o.Spec.Rules {
			b.addHTTPRule(i, rule)
		}
		return
	case *gatewayv1.GRPCRoute:
		for i, rule := range o.Spec.Rules {
			b.addGRPCRule(i, rule)
		}
		return
	case *gatewayv1.TCPRoute:
		streams = o.Spec.Rules
	case *gatewayv1.TLSRoute:
		for _, rule := range o.Spec.Rules {
			streams = append(streams, gatewayv1.TCPRouteRule(rule))
		}
	case *gatewayv1.UDPRoute:
		for _, rule := range o.Spec.Rules {
			streams = append(streams, gatewayv1.TCPRouteRule(rule))
		}
	}
	if len(streams) != 1 {
		b.rejected = unsupported(fmt.Errorf("a %s needs exactly one rule", b.row.ID.Kind))
		return
	}
	rule := routing.Rule{Name: ruleName(0, streams[0].Name)}
	if len(b.unknownInRule(0)) > 0 {
		b.closeUnknown(0, rule)
		return
	}
	for _, ref := range streams[0].BackendRefs {
		backend, err := b.weighted(ref)
		if err != nil {
			b.rejected = unsupported(err)
		}
		rule.Backends = append(rule.Backends, backend)
	}
	b.row.Rules = []routing.Rule{rule}
}

func ruleName(index int, name *gatewayv1.SectionName) string {
	return cmp.Or(string(valueOr(name, "")), strconv.Itoa(index))
}

// drop leaves out a rule whose matches are invalid.
func (b *routeBuilder) drop(name string, err error) {
	b.invalid = append(b.invalid, unsupported(fmt.Errorf("%s: %w", name, err)))
}

// closedRule keeps the requests of a rule that cannot be carried out from reaching
// a broader rule, which may lack this one's filters.
func closedRule(rule routing.Rule, reason string) routing.Rule {
	return routing.Rule{Name: rule.Name, Matches: rule.Matches, Closed: &routing.Closed{Status: http.StatusInternalServerError, Reason: reason}}
}

// publish decides on the route as a whole, and publishes its row.
func (b *routeBuilder) publish() {
	if b.rejected != nil {
		return
	}
	for _, a := range b.attachments {
		for _, p := range a.parents {
			if !slices.ContainsFunc(b.row.Parents, func(q routing.Parent) bool { return p.Listener == q.Listener && p.Service == q.Service }) {
				b.row.Parents = append(b.row.Parents, p)
			}
		}
	}
	if len(b.row.Parents) > 0 && len(b.row.Rules) > 0 {
		b.run.guardPods(&b.row, b.directClients())
		// A copy, so that the row does not keep the builder alive.
		if err := b.run.row(routing.Change{Route: new(b.row)}); err != nil {
			b.rejected = unsupported(err)
			return
		}
	}
	if b.valid == 0 && len(b.invalid) > 0 {
		b.rejected = &problem{b.invalid[0].reason, "no rule is valid: rule " + b.invalidRules()}
		return
	}
	for _, p := range b.row.Parents {
		if p.Listener.Name != "" {
			attachedRoutes.publish(b.run, p.Listener.Of, p.Listener.Name, struct{}{})
		}
	}
}

func (b *routeBuilder) invalidRules() string {
	var messages []string
	for _, p := range b.invalid {
		messages = append(messages, p.message)
	}
	return strings.Join(messages, "; rule ")
}

func (b *routeBuilder) parentStatuses(o Object, has []gatewayv1.RouteParentStatus) []gatewayv1.RouteParentStatus {
	ours := func(s gatewayv1.RouteParentStatus) bool { return s.ControllerName == ControllerName }
	same := func(a, b gatewayv1.RouteParentStatus) bool { return ours(b) && sameParent(a.ParentRef, b.ParentRef) }
	var want []gatewayv1.RouteParentStatus
	for _, a := range b.attachments {
		rejected := cmp.Or(a.rejected, b.rejected)
		conditions := []metav1.Condition{outcome(accepted, rejected), outcome(resolvedRefs, b.unresolved)}
		if rejected == nil && len(b.invalid) > 0 {
			// Gateway API prescribes the message's first words.
			conditions = append(conditions, raised(partiallyInvalid, problemf(gatewayv1.RouteReasonUnsupportedValue, "Dropped Rule %s", b.invalidRules())))
		}
		conditions = append(conditions, b.guardConditions(a)...)
		s := gatewayv1.RouteParentStatus{ParentRef: a.ref, ControllerName: ControllerName}
		if i := slices.IndexFunc(has, func(h gatewayv1.RouteParentStatus) bool { return same(s, h) }); i >= 0 {
			s.Conditions = has[i].Conditions
		}
		s.Conditions = b.run.conditions(o, s.Conditions, conditions...)
		want = append(want, s)
	}
	return replaceOurs(has, want, maxParents, ours, same)
}
