package gateway

import (
	"fmt"
	"math"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/unknownfields"
)

// Unimplemented returns the fields and values of an object that Gateway API's Go types
// can hold, but that Causeway does not implement. They count as unknown.
func Unimplemented(o Object) (found unknownfields.List) {
	switch o := o.(type) {
	case *gatewayv1.Gateway:
		for i, address := range o.Spec.Addresses {
			if address.Routability != gatewayv1.GatewayAddressRoutabilityDefault {
				path := fmt.Sprintf("spec.addresses[%d].routability", i)
				found = append(found, unknownfields.Field{Path: path, Value: address.Routability})
			}
		}
		for i, l := range o.Spec.Listeners {
			found = append(found, listenerFilters(i, l.Filters)...)
		}
	case *gatewayv1.ListenerSet:
		for i, l := range o.Spec.Listeners {
			found = append(found, listenerFilters(i, l.Filters)...)
		}
	case *gatewayv1.HTTPRoute:
		for i, rule := range o.Spec.Rules {
			found = append(found, oversizedAuthBodies(rule.Filters, "spec.rules[%d]", i)...)
			for j, backend := range rule.BackendRefs {
				found = append(found, oversizedAuthBodies(backend.Filters, "spec.rules[%d].backendRefs[%d]", i, j)...)
			}
		}
	}
	return found
}

func listenerFilters(index int, filters *gatewayv1.ListenerFilters) unknownfields.List {
	if filters == nil {
		return nil
	}
	return unknownfields.List{{Path: fmt.Sprintf("spec.listeners[%d].filters", index), Value: filters}}
}

// oversizedAuthBodies checks the filters of the part at a formatted path. The proxy holds
// the body in memory while it asks, so a route's author must not choose just any size.
func oversizedAuthBodies(filters []gatewayv1.HTTPRouteFilter, format string, args ...any) (found unknownfields.List) {
	for i, f := range filters {
		if f.ExternalAuth == nil || f.ExternalAuth.ForwardBody == nil {
			continue
		}

		if size := f.ExternalAuth.ForwardBody.MaxSize; size < 0 || size > math.MaxUint16 {
			path := fmt.Sprintf("%s.filters[%d].externalAuth.forwardBody.maxSize", fmt.Sprintf(format, args...), i)
			found = append(found, unknownfields.Field{Path: path, Value: size, OnlyValue: true})
		}
	}
	return found
}
