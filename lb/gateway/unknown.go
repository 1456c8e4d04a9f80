package gateway

import (
	"fmt"
	"regexp"
	"slices"
	"unicode"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/unknownfields"
	"causeway/lb/routing"
)

// The installed CRDs may be of another release of Gateway API, with fields and values
// that restrict access in ways that we do not know. The smallest part of an object
// that contains one is not served, and its traffic must not reach a broader part.

// harmless matches the unknown fields that cannot restrict access. They only decide how
// an admitted request is forwarded. Releases 1.2 and 1.3 had backendTLS.
var harmless = regexp.MustCompile(`^spec\.(backendTLS$|rules\[\d+\]\.(sessionPersistence|retry|timeouts)\.)`)

// unknownIn returns the unknown fields and values of an object that may restrict access.
//
// A field does not count if it has its CRD's default, is an empty string, or is in metadata or
// status. A listener with one keeps its port and hostname, as do the HTTPS and TLS listeners under
// such a tls.frontend. One in allowedListeners rejects all ListenerSets, and one in a class all of
// its Gateways. A BackendTLSPolicy's backends are not used, and a ReferenceGrant's entry, or else
// the whole grant, grants nothing.
func unknownIn(o Object) unknownfields.List {
	fields := slices.DeleteFunc(unknownfields.Of(o), func(f unknownfields.Field) bool { return harmless.MatchString(f.Path) })
	return slices.Concat(fields, unknownValues(o), Unimplemented(o))
}

// unknownNotices has each object of ours with such fields, under the zero ID.
var unknownNotices = newTopic[notice]("notices of unknown fields")

type notice struct {
	object  routing.ID
	message string
}

// reportUnknown reports the unknown fields of an object that concerns us.
func (r *run) reportUnknown(o Object) {
	for _, f := range unknownfields.Of(o) {
		if harmless.MatchString(f.Path) {
			r.warn(o, reasonUnknownField, "this version of Causeway ignores %s", unknownfields.List{f})
		}
	}

	if err := unknownIn(o).Err(); err != nil {
		r.warn(o, reasonUnknownField, "%v", err)
		message := fmt.Sprintf("%s is not fully served, because %v", idOf(o), err)
		unknownNotices.publish(r, routing.ID{}, "", notice{idOf(o), message})
	}
}

const reasonUnknownField = "UnknownField"

// Notices has a message for each object that was not fully served at the last Flush,
// because it has unknown fields.
func (t *Translator) Notices() (messages []string) {
	for _, n := range t.notices() {
		messages = append(messages, n.message)
	}
	return messages
}

func (t *Translator) notices() (all []notice) {
	if c := t.cells[key{of: unknownNotices}]; c != nil {
		for _, n := range c.values {
			all = append(all, n.(notice))
		}
	}

	slices.SortFunc(all, func(a, b notice) int { return compareIDs(a.object, b.object) })
	return slices.Compact(all)
}

// unknownProblem returns nil if there are no fields.
func unknownProblem[R ~string](reason R, fields unknownfields.List) *problem {
	if len(fields) == 0 {
		return nil
	}
	return problemf(reason, "%v", fields.Err())
}

// unknownValues finds the unknown values of the enums that select traffic. Merely
// rejecting their listener or rule would pass that traffic to a broader one. Every other
// enum is checked where it is read.
func unknownValues(o Object) (found unknownfields.List) {
	switch o := o.(type) {
	case *gatewayv1.Gateway:
		for i, l := range o.Spec.Listeners {
			found = append(found, unknownListenerValues(i, l)...)
		}
	case *gatewayv1.ListenerSet:
		for i, l := range o.Spec.Listeners {
			found = append(found, unknownListenerValues(i, gatewayv1.Listener(l))...)
		}
	case *gatewayv1.HTTPRoute:
		for i, rule := range o.Spec.Rules {
			for j, m := range rule.Matches {
				found = append(found, unknownHTTPValues(matchPath(i, j), m)...)
			}
		}
	case *gatewayv1.GRPCRoute:
		for i, rule := range o.Spec.Rules {
			for j, m := range rule.Matches {
				found = append(found, unknownGRPCValues(matchPath(i, j), m)...)
			}
		}
	}
	return found
}

func matchPath(rule, match int) string { return fmt.Sprintf("spec.rules[%d].matches[%d]", rule, match) }

var matchTypes = []string{"Exact", "RegularExpression"}

func unknownListenerValues(index int, l gatewayv1.Listener) unknownfields.List {
	mode := valueOr(l.TLS, gatewayv1.ListenerTLSConfig{}).Mode
	from := valueOr(valueOr(l.AllowedRoutes, gatewayv1.AllowedRoutes{}).Namespaces, gatewayv1.RouteNamespaces{}).From
	return slices.Concat(
		unless(mode, []string{"Terminate", "Passthrough"}, "spec.listeners[%d].tls.mode", index),
		unless(from, []string{"All", "Same", "Selector", "None"}, "spec.listeners[%d].allowedRoutes.namespaces.from", index),
	)
}

func unknownHTTPValues(at string, m gatewayv1.HTTPRouteMatch) unknownfields.List {
	pathType := valueOr(m.Path, gatewayv1.HTTPPathMatch{}).Type
	found := slices.Concat(
		unless(pathType, []string{"Exact", "PathPrefix", "RegularExpression"}, "%s.path.type", at),
		unless(m.Method, methods, "%s.method", at),
	)
	for i, h := range m.Headers {
		found = append(found, unless(h.Type, matchTypes, "%s.headers[%d].type", at, i)...)
	}
	for i, q := range m.QueryParams {
		found = append(found, unless(q.Type, matchTypes, "%s.queryParams[%d].type", at, i)...)
	}
	return found
}

func unknownGRPCValues(at string, m gatewayv1.GRPCRouteMatch) unknownfields.List {
	found := unless(valueOr(m.Method, gatewayv1.GRPCMethodMatch{}).Type, matchTypes, "%s.method.type", at)
	for i, h := range m.Headers {
		found = append(found, unless(h.Type, matchTypes, "%s.headers[%d].type", at, i)...)
	}
	return found
}

// unless returns the field at a formatted path, unless its value is absent or known.
// The API's enums are capitalized, so any other value is a mere mistake in a file.
func unless[T ~string](value *T, known []string, format string, args ...any) unknownfields.List {
	if value == nil || *value == "" || !unicode.IsUpper(rune((*value)[0])) || slices.Contains(known, string(*value)) {
		return nil
	}
	return unknownfields.List{{Path: fmt.Sprintf(format, args...), Value: string(*value), OnlyValue: true}}
}
