package gateway

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/util/intstr"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb"
	"causeway/lb/routing"
)

// maxWeight is the CRD's limit.
const maxWeight = 1_000_000

func (b *routeBuilder) weighted(ref gatewayv1.BackendRef) (routing.Backend, error) {
	backend := b.backendOrAlias(ref.BackendObjectReference, b.allowsExternalNames)
	backend.Weight = valueOr(ref.Weight, 1)
	if backend.Weight < 0 || backend.Weight > maxWeight {
		return backend, fmt.Errorf("weight %d is not from 0 to %d", backend.Weight, maxWeight)
	}
	return backend, nil
}

// backend resolves a reference. If that fails, the backend is marked invalid.
func (b *routeBuilder) backend(spec gatewayv1.BackendObjectReference) routing.Backend {
	return b.backendOrAlias(spec, func() bool { return false })
}

// backendOrAlias also accepts an ExternalName Service if external returns true.
func (b *routeBuilder) backendOrAlias(spec gatewayv1.BackendObjectReference, external func() bool) routing.Backend {
	ref := refer(spec.Group, spec.Kind, spec.Namespace, spec.Name, coreKind(routing.KindService, b.row.ID.Namespace))
	backend, p := b.resolveBackend(ref, spec.Port, external)
	if p != nil {
		b.unresolved = cmp.Or(b.unresolved, p)
		backend = routing.Backend{Invalid: p.message, TLS: backend.TLS.Placeholder(),
			Service: lb.Name{Namespace: ref.Namespace, Name: ref.Name}}
	}
	backend.Weight = 1
	return backend
}

func (b *routeBuilder) resolveBackend(
	ref reference, number *int32, external func() bool,
) (backend routing.Backend, p *problem) {
	if b.misplaced != nil { // Rejecting the route would pass its requests to a broader one.
		return backend, problemf(gatewayv1.RouteReasonUnsupportedValue, "the route has no backends, because %v", b.misplaced)
	}
	if !ref.isService() {
		return backend, problemf(gatewayv1.RouteReasonInvalidKind, "backend %s is a %s, and must be a Service or ServiceImport", ref.Name, ref.groupKind())
	}
	// A consumer route redirects only its own namespace's clients, which could
	// connect to the backend themselves.
	if slices.ContainsFunc(b.attachments, func(a attachment) bool { return !a.consumer }) {
		if p := b.run.refs().permit(b.row.ID, ref); p != nil {
			return backend, p
		}
	}
	policies := b.policiesOf(ref.ID)
	if number == nil {
		return backend, problemf(gatewayv1.RouteReasonBackendNotFound, "the reference to %s has no port", ref.ID)
	}
	port, p := b.run.refs().destination(b.row.ID, ref.ID, intstr.FromInt32(*number), b.row.Protocol(), external)
	if p != nil {
		return backend, p
	}
	// The clients of a consumer route could not avoid the port's access controls.
	if ref.Namespace != b.row.ID.Namespace && (b.run.isGuarded(port.ref) || b.lendsAuthentication(ref.ID)) {
		if p := b.run.refs().permit(b.row.ID, ref); p != nil {
			return backend, p
		}
	}
	backend.ServicePort = port.ref
	backend.External = port.external
	if len(policies) == 0 && port.service != ref.ID {
		policies = b.policiesOf(port.service)
	}
	if policy := policyForPort(policies, port.name); policy != nil {
		backend.TLS = policy.tls
		if policy.rejected != nil {
			return backend, problemf("InvalidBackendTLSPolicy", "%s is not accepted, so %s is not used", policy.age.id, ref.ID)
		}
	}
	if kind := b.row.ID.Kind; kind == routing.KindHTTPRoute || kind == routing.KindGRPCRoute {
		backend.HTTP2 = kind == routing.KindGRPCRoute || lb.ParseAppProtocol(port.appProtocol) == lb.AppHTTP2
		if backend.TLS == nil && port.expectsTLS() {
			return backend, problemf(gatewayv1.RouteReasonUnsupportedProtocol, "port %d of %s has appProtocol %s, which needs a BackendTLSPolicy", *number, ref.ID, port.appProtocol)
		}
	}
	return backend, nil
}

func (p servicePort) expectsTLS() bool {
	return slices.Contains([]string{"https", "tls", "wss", "kubernetes.io/wss"}, strings.ToLower(p.appProtocol))
}

// policiesOf returns the BackendTLSPolicies of a backend, if they apply to this
// kind of route, and records the route's parents as their ancestors.
func (b *routeBuilder) policiesOf(service routing.ID) []tlsPolicy {
	switch b.row.ID.Kind {
	case routing.KindUDPRoute:
		return nil
	case routing.KindTLSRoute:
		if !slices.ContainsFunc(b.attachments, func(a attachment) bool { return a.terminates }) {
			return nil
		}
	}
	policies := tlsPolicies.all(b.run, service, "")
	for _, a := range b.attachments {
		if len(policies) > 0 && a.rejected == nil && a.terminates {
			policyUses.publish(b.run, policyUse(service, a.ancestor), "", struct{}{})
		}
	}
	return policies
}
