package gateway

import (
	"fmt"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/unknownfields"
	"causeway/lb/routing"
)

// unknownInRule returns the unknown fields of a rule, and those of its whole route.
func (b *routeBuilder) unknownInRule(index int) unknownfields.List {
	return append(b.unknown.Outside("spec.rules", "spec.parentRefs"), b.unknown.In("spec.rules[%d]", index)...)
}

// closeUnknown adds a rule with unknown fields, which rejects the traffic of its matches.
//
// The route is then PartiallyInvalid, or not accepted if no rule is left. A field in a parentRef
// closes the route at that parent, and one elsewhere in the route closes all rules.
func (b *routeBuilder) closeUnknown(index int, rule routing.Rule) {
	fields := b.unknownInRule(index)
	rule = closedRule(rule, fields.Err().Error())
	rule.Closed.Guards = true
	b.drop(rule.Name, fmt.Errorf("%w (its traffic is rejected)", fields.Err()))

	// An unknown condition may rank a match above those that look the same to us, and
	// of those the first wins.
	at := len(b.row.Rules)
	if len(fields.In("spec.rules[%d].matches", index)) > 0 {
		at = 0
	}
	b.row.Rules = slices.Insert(b.row.Rules, at, rule)
}

// possibleHTTP returns matches for the requests that a rule with unknown fields may
// mean. A new condition can only narrow a match, but a new field of a condition may
// invert it or make it ignore case.
func (b *routeBuilder) possibleHTTP(index int, matches []gatewayv1.HTTPRouteMatch) (out []routing.Match) {
	for i, spec := range matches {
		isUnknown := func(condition string) bool { return len(b.unknown.In("%s.%s", matchPath(index, i), condition)) > 0 }
		if isUnknown("path") {
			out = append(out, startingInAnyCase(valueOr(valueOr(spec.Path, gatewayv1.HTTPPathMatch{}).Value, "/")))
			continue
		}

		if isUnknown("headers") {
			spec.Headers = nil
		}
		if isUnknown("queryParams") {
			spec.QueryParams = nil
		}
		method := string(valueOr(spec.Method, ""))
		spec.Method = nil

		m := widenHTTP([]gatewayv1.HTTPRouteMatch{spec})[0]
		if httpguts.ValidHeaderFieldName(method) { // Both are tokens.
			m.Method = method
		}
		out = append(out, m)
	}
	return out
}

// possibleGRPC is possibleHTTP for a GRPCRoute.
func (b *routeBuilder) possibleGRPC(index int, matches []gatewayv1.GRPCRouteMatch) (out []routing.Match) {
	for i, spec := range matches {
		if len(b.unknown.In("%s.method", matchPath(index, i))) > 0 {
			service := valueOr(valueOr(spec.Method, gatewayv1.GRPCMethodMatch{}).Service, "")
			out = append(out, startingInAnyCase("/"+strings.TrimPrefix(service, ".")))
			continue
		}

		if len(b.unknown.In("%s.headers", matchPath(index, i))) > 0 {
			spec.Headers = nil
		}
		out = append(out, widenGRPC([]gatewayv1.GRPCRouteMatch{spec})...)
	}
	return out
}

func startingInAnyCase(path string) routing.Match {
	m := startingAs(path)
	m.Path = "(?i)" + m.Path
	return m
}
