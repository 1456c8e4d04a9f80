package gateway

//lint:file-ignore SA1019 Routes still have sessionPersistence.

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"time"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

// maxRetries bounds how far a route can multiply a client's requests.
const maxRetries = 10

func (b *routeBuilder) addHTTPRule(index int, spec gatewayv1.HTTPRouteRule) {
	rule := routing.Rule{Name: ruleName(index, spec.Name)}
	b.section = string(valueOr(spec.Name, ""))
	matches := spec.Matches
	if len(matches) == 0 {
		matches = make([]gatewayv1.HTTPRouteMatch, 1)
	}
	if len(b.unknownInRule(index)) > 0 {
		rule.Matches = b.possibleHTTP(index, matches)
		b.closeUnknown(index, rule)
		return
	}

	for _, m := range matches {
		match, err := httpMatch(m)
		if err != nil {
			b.dropRule(rule.Name, spec, widenHTTP(matches), err)
			return
		}
		rule.Matches = append(rule.Matches, match)
	}
	b.addRule(rule, spec)
}

func (b *routeBuilder) addGRPCRule(index int, spec gatewayv1.GRPCRouteRule) {
	rule := routing.Rule{Name: ruleName(index, spec.Name)}
	b.section = string(valueOr(spec.Name, ""))
	asHTTP := gatewayv1.HTTPRouteRule{Filters: httpFilters(spec.Filters), SessionPersistence: spec.SessionPersistence}
	for _, ref := range spec.BackendRefs {
		asHTTP.BackendRefs = append(asHTTP.BackendRefs, gatewayv1.HTTPBackendRef{BackendRef: ref.BackendRef, Filters: httpFilters(ref.Filters)})
	}
	matches := spec.Matches
	if len(matches) == 0 {
		matches = make([]gatewayv1.GRPCRouteMatch, 1)
	}
	if len(b.unknownInRule(index)) > 0 {
		rule.Matches = b.possibleGRPC(index, matches)
		b.closeUnknown(index, rule)
		return
	}

	for _, m := range matches {
		match, err := grpcMatch(m)
		if err != nil {
			b.dropRule(rule.Name, asHTTP, widenGRPC(matches), err)
			return
		}
		rule.Matches = append(rule.Matches, match)
	}
	b.addRule(rule, asHTTP)
}

func httpFilters(filters []gatewayv1.GRPCRouteFilter) (out []gatewayv1.HTTPRouteFilter) {
	for _, f := range filters {
		out = append(out, gatewayv1.HTTPRouteFilter{
			Type: gatewayv1.HTTPRouteFilterType(f.Type), RequestMirror: f.RequestMirror, ExtensionRef: f.ExtensionRef,
			RequestHeaderModifier: f.RequestHeaderModifier, ResponseHeaderModifier: f.ResponseHeaderModifier,
		})
	}
	return out
}

// addRule completes a rule that has its name and matches.
func (b *routeBuilder) addRule(rule routing.Rule, spec gatewayv1.HTTPRouteRule) {
	err := cmp.Or(b.setActions(&rule, spec), setTimeouts(&rule, spec.Timeouts), setRetry(&rule, spec.Retry),
		b.setSession(&rule, spec.SessionPersistence))
	err = b.applyPolicies(&rule, spec, err)
	b.row.Rules = append(b.row.Rules, rule)
	// A bad reference is reported by ResolvedRefs, and leaves the rule valid.
	if err == nil || errors.Is(err, errUnresolvedFilter) {
		b.valid++
		return
	}
	p := unsupported(fmt.Errorf("%s: %w (its requests get 500)", rule.Name, err))
	if errors.Is(err, errIncompatible) {
		p.reason = string(gatewayv1.RouteReasonIncompatibleFilters)
	}
	b.invalid = append(b.invalid, p)
}

func (b *routeBuilder) setActions(rule *routing.Rule, spec gatewayv1.HTTPRouteRule) (first error) {
	rule.Filters, first = b.filters(spec.Filters, rule.Matches)
	for _, ref := range spec.BackendRefs {
		backend, err := b.weighted(ref.BackendRef)
		first = cmp.Or(first, err)
		backend.Filters, err = b.filters(ref.Filters, rule.Matches)
		first = cmp.Or(first, err)
		rule.Backends = append(rule.Backends, backend)
	}
	for _, f := range rule.Filters {
		if f.Redirect != nil && len(rule.Backends) > 0 {
			first = cmp.Or(first, fmt.Errorf("RequestRedirect and backendRefs %w", errIncompatible))
		}
	}
	return first
}

// durationFormat is that of GEP-2257.
var durationFormat = regexp.MustCompile(`^([0-9]{1,5}(h|m|s|ms)){1,4}$`)

// parseGatewayDuration returns nil for nil.
func parseGatewayDuration(field string, text *gatewayv1.Duration) (*time.Duration, error) {
	if text == nil {
		return nil, nil
	}
	d, err := time.ParseDuration(string(*text))
	if err != nil || !durationFormat.MatchString(string(*text)) {
		return nil, fmt.Errorf("%s %.32q is not a duration such as 1m30s or 250ms", field, *text)
	}
	return &d, nil
}

func setTimeouts(rule *routing.Rule, spec *gatewayv1.HTTPRouteTimeouts) (err error) {
	if spec == nil {
		return nil
	}
	if rule.Timeout, err = parseGatewayDuration("timeouts.request", spec.Request); err != nil {
		return err
	}
	if rule.BackendTimeout, err = parseGatewayDuration("timeouts.backendRequest", spec.BackendRequest); err != nil {
		return err
	}
	if whole := valueOr(rule.Timeout, 0); whole != 0 && valueOr(rule.BackendTimeout, 0) > whole {
		return errors.New("timeouts.backendRequest is longer than timeouts.request")
	}
	return nil
}

func setRetry(rule *routing.Rule, spec *gatewayv1.HTTPRouteRetry) error {
	if spec == nil {
		return nil
	}
	backoff, err := parseGatewayDuration("retry.backoff", spec.Backoff)
	rule.Retry = &routing.Retry{Attempts: valueOr(spec.Attempts, 1), Backoff: valueOr(backoff, 0), OnlyIdempotent: true}
	if n := rule.Retry.Attempts; n < 0 {
		return fmt.Errorf("retry.attempts is %d, and cannot be negative", n)
	}
	// The field is a maximum, so fewer attempts honor it.
	rule.Retry.Attempts = min(rule.Retry.Attempts, maxRetries)
	for _, code := range spec.Codes {
		if code < 400 || code > 599 {
			return fmt.Errorf("retry code %d is not from 400 to 599", code)
		}
		rule.Retry.Codes = append(rule.Retry.Codes, int(code))
	}
	return err
}
