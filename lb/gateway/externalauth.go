package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// externalAuth translates Gateway API's filter.
func (b *routeBuilder) externalAuth(f *gatewayv1.HTTPExternalAuthFilter) (*routing.ExternalAuth, error) {
	spec := &routepolicy.ExternalAuth{
		Protocol: string(f.ExternalAuthProtocol), BackendRef: f.BackendRef, HTTP: f.HTTPAuthConfig,
	}
	if f.ForwardBody != nil {
		// A rule with a size that does not fit is closed as [Unimplemented].
		spec.ForwardBody = &routepolicy.ForwardBody{MaxSize: uint16(f.ForwardBody.MaxSize)}
	}
	if f.GRPCAuthConfig != nil {
		spec.GRPC = &routepolicy.GRPCAuth{AllowedHeaders: f.GRPCAuthConfig.AllowedRequestHeaders}
	}
	fields := policyBuilder{run: b.run, id: b.row.ID, ancestors: b.ancestors()}
	auth, err := fields.externalAuth(spec)
	if fields.unresolved != nil {
		b.unresolved = cmp.Or(b.unresolved, fields.unresolved)
		return nil, errUnresolvedFilter
	}
	return auth, err
}

func (b *policyBuilder) externalAuth(spec *routepolicy.ExternalAuth) (*routing.ExternalAuth, error) {
	a := &routing.ExternalAuth{MaxBody: int(valueOr(spec.ForwardBody, routepolicy.ForwardBody{}).MaxSize)}
	var invalid, badTimeout, badStatus error
	switch gatewayv1.HTTPRouteExternalAuthProtocol(spec.Protocol) {
	case gatewayv1.HTTPRouteExternalAuthHTTPProtocol:
		invalid = inField("http", setHTTPAuth(a, valueOr(spec.HTTP, gatewayv1.HTTPAuthConfig{})))
		if spec.GRPC != nil {
			invalid = errors.New("grpc needs protocol GRPC")
		}
	case gatewayv1.HTTPRouteExternalAuthGRPCProtocol:
		grpc := valueOr(spec.GRPC, routepolicy.GRPCAuth{})
		a.GRPC = true
		a.Context = grpc.Context
		a.RequestHeaders, invalid = exactNames("grpc: allowedHeaders", grpc.AllowedHeaders)
		if spec.HTTP != nil {
			invalid = errors.New("http needs protocol HTTP")
		}
	default:
		invalid = fmt.Errorf("protocol %.32q is not HTTP or GRPC", spec.Protocol)
	}
	a.Timeout, badTimeout = positiveDuration("timeout", spec.Timeout, 0)
	a.FailureStatus, badStatus = errorStatus("failureStatus", spec.FailureStatus, 0)
	to := spec.BackendRef
	if err := cmp.Or(invalid, badTimeout, badStatus); err != nil {
		return nil, err
	} else if to.Name == "" || to.Port == nil {
		return nil, errors.New("backendRef needs a name and a port")
	}
	ref := refer(to.Group, to.Kind, to.Namespace, to.Name, coreKind(routing.KindService, b.id.Namespace))
	backend, err := b.service(ref, *to.Port, nil)
	a.Backend = backend
	a.Backend.HTTP2 = backend.HTTP2 || a.GRPC
	return a, err
}

func setHTTPAuth(a *routing.ExternalAuth, spec gatewayv1.HTTPAuthConfig) error {
	// The request's path starts with a slash of its own.
	a.PathPrefix = strings.TrimSuffix(spec.Path, "/")
	if a.PathPrefix != "" {
		a.PathPrefix = "/" + strings.TrimPrefix(a.PathPrefix, "/")
	}
	// A server may refresh a session, and Gateway API has no field for that.
	a.AdmittedHeaders = []routing.NameMatch{{Type: routing.Exact, Value: "set-cookie"}}
	var badRequest, badResponse error
	a.RequestHeaders, badRequest = exactNames("allowedHeaders", spec.AllowedRequestHeaders)
	a.BackendHeaders, badResponse = exactNames("allowedResponseHeaders", spec.AllowedResponseHeaders)
	if len(a.BackendHeaders) == 0 {
		// Gateway API 1.7.1 changes this to none. A backend that trusts a header of the
		// server would then get the client's own.
		a.BackendHeaders = []routing.NameMatch{{Type: routing.StringPrefix}} // all
	}
	return cmp.Or(checkMatchPath(a.PathPrefix+"/"), badRequest, badResponse)
}

func exactNames(field string, names []string) (all []routing.NameMatch, first error) {
	for _, name := range names {
		first = cmp.Or(first, inField(field, checkHeaderName(name)))
		all = append(all, routing.NameMatch{Type: routing.Exact, Value: strings.ToLower(name)})
	}
	return all, first
}
