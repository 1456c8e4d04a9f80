package gateway

import (
	"cmp"
	"maps"
	"net/http"
	"regexp"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/internal/l4"
	"causeway/internal/unknownfields"
	"causeway/lb/routing"
)

// listener is a listener of a Gateway or ListenerSet. Each stage adds to a copy.
//
// A terminating TLS listener is not accepted if its port has a perPort validation and no HTTPS
// listener. One with an access control keeps its hostname while it is not served, as when its
// Secret is missing or no listener wins a conflict, so that its clients do not reach a wildcard
// listener.
type listener struct {
	routing.Listener
	// kinds and namespaces select the routes that may attach.
	kinds      []string
	namespaces namespaces
	// certificateNames are the DNS names of its certificates.
	certificateNames []string
	// hasPort is set if it is well-formed and not in conflict. It then keeps its
	// port and hostname even while it lacks a certificate.
	hasPort bool
	// hasUnknown is set if it is rejected for an unknown field.
	hasUnknown bool
	// guarded is set if it has an access control of its own.
	guarded bool
	// mayHold is set if it can take its hostname from the port's broader listeners,
	// because no other listener has won it.
	mayHold bool

	rejected, conflict, unresolved, overlap *problem
	// closed is why a RoutePolicy makes it reject everything.
	closed *problem
}

var routeKinds = map[routing.Protocol][]string{
	routing.HTTP:  {routing.KindHTTPRoute, routing.KindGRPCRoute},
	routing.HTTPS: {routing.KindHTTPRoute, routing.KindGRPCRoute},
	routing.TLS:   {routing.KindTLSRoute},
	routing.TCP:   {routing.KindTCPRoute},
	routing.UDP:   {routing.KindUDPRoute},
}

func (l *listener) transport() l4.Protocol {
	if l.Protocol == routing.UDP {
		return l4.UDP
	}
	return l4.TCP
}

func (l *listener) port() routing.Port { return routing.Port{Protocol: l.transport(), Number: l.Port} }

func (l *listener) usesTLS() bool { return l.Protocol == routing.HTTPS || l.Protocol == routing.TLS }

// unusable returns why the listener is not served, or nil.
func (l *listener) unusable() *problem {
	switch {
	case l.conflict != nil:
		return l.conflict
	case l.rejected != nil:
		return problemf(gatewayv1.ListenerReasonInvalid, "%s", l.rejected.message)
	case len(l.kinds) == 0 || (l.usesTLS() && !l.Passthrough && len(l.Certificates) == 0):
		return problemf(gatewayv1.ListenerReasonInvalid, "%s", l.unresolved.message)
	}
	return nil
}

// holdsHostname reports whether a listener that is not served still takes its clients.
// Otherwise they would reach a wildcard listener, and perhaps the same routes.
func (l *listener) holdsHostname() bool {
	if l.Protocol != routing.HTTP && !l.usesTLS() {
		return false
	}
	return (l.hasUnknown && l.hasPort) || ((l.guarded || l.hasUnknown) && l.mayHold)
}

// rejecting returns the row's entry for a listener that only holds its hostname.
func (l *listener) rejecting() routing.Listener {
	out := l.Listener
	out.Filters = []routing.Filter{{Respond: &routing.Respond{
		Status: http.StatusInternalServerError, Body: "route is invalid\n", Closed: l.unusable().message,
	}}}
	if !l.hasUnknown { // Handshakes fail, as they do for any other name that is not served.
		out.Certificates = nil
	}
	if l.Protocol == routing.TLS { // It then needs no certificate.
		out.Passthrough = true
		out.Certificates = nil
	}
	return out
}

// resolveListeners validates the listeners of o, each by itself. An unknown field that
// is in none of them rejects all.
func (r *run) resolveListeners(o Object, specs []gatewayv1.Listener, unknown unknownfields.List) []listener {
	out := make([]listener, len(specs))
	names := map[gatewayv1.SectionName]int{}
	for _, spec := range specs {
		names[spec.Name]++
	}
	for i, spec := range specs {
		l := &out[i]
		l.Listener = routing.Listener{
			Name: string(spec.Name), Protocol: routing.Protocol(spec.Protocol),
			Port: uint16(spec.Port), Hostname: string(valueOr(spec.Hostname, "")),
		}
		if spec.Name == "" || names[spec.Name] > 1 {
			l.rejected = problemf(gatewayv1.ListenerReasonUnsupportedValue, "each listener needs a name of its own")
			continue
		}
		if routeKinds[l.Protocol] == nil {
			l.rejected = problemf(gatewayv1.ListenerReasonUnsupportedProtocol, "protocol %.64q is not HTTP, HTTPS, TLS, TCP or UDP", l.Protocol)
			continue
		}
		invalid := l.allowRoutes(valueOr(spec.AllowedRoutes, gatewayv1.AllowedRoutes{}))
		l.rejected = cmp.Or(l.check(spec, r.cfg), invalid)
		if l.rejected == nil && l.usesTLS() {
			l.resolveTLS(r, o, spec.TLS)
		}
		l.hasPort = l.rejected == nil

		if p := unenforcedOption(spec.TLS); p != nil {
			l.rejected = cmp.Or(l.rejected, p)
			l.guarded = true
		}

		own := append(unknown.Outside("spec.listeners"), unknown.In("spec.listeners[%d]", i)...)
		if p := unknownProblem(gatewayv1.ListenerReasonUnsupportedValue, own); p != nil {
			l.rejected = p
			l.hasUnknown = true
			l.hasPort = spec.Port >= 1 && spec.Port <= 65535 && (l.Hostname == "" || checkHostname(l.Hostname, true) == nil)
		}
	}
	return out
}

func (l *listener) check(spec gatewayv1.Listener, cfg *Config) *problem {
	const invalid = gatewayv1.ListenerReasonUnsupportedValue
	switch {
	case spec.Port < 1 || spec.Port > 65535:
		return problemf(gatewayv1.ListenerReasonPortUnavailable, "port %d is not from 1 to 65535", spec.Port)
	case l.usesTLS() && spec.TLS == nil:
		return problemf(invalid, "protocol %s needs tls", l.Protocol)
	case !l.usesTLS() && spec.TLS != nil:
		return problemf(invalid, "protocol %s cannot have tls", l.Protocol)
	case l.Hostname == "":
		return nil
	case l.Protocol == routing.TCP || l.Protocol == routing.UDP:
		return problemf(invalid, "protocol %s cannot have a hostname", l.Protocol)
	}
	if err := checkHostname(l.Hostname, true); err != nil {
		return problemf(invalid, "%v", err)
	}
	return nil
}

func (l *listener) allowRoutes(allowed gatewayv1.AllowedRoutes) *problem {
	if len(allowed.Kinds) == 0 {
		l.kinds = routeKinds[l.Protocol]
	}
	for _, k := range allowed.Kinds {
		kind := string(k.Kind)
		if valueOr(k.Group, gatewayv1.GroupName) != gatewayv1.GroupName || !slices.Contains(routeKinds[l.Protocol], kind) {
			l.unresolved = problemf(gatewayv1.ListenerReasonInvalidRouteKinds, "protocol %s does not support routes of kind %.64s", l.Protocol, kind)
		} else if !slices.Contains(l.kinds, kind) {
			l.kinds = append(l.kinds, kind)
		}
	}
	from := valueOr(allowed.Namespaces, gatewayv1.RouteNamespaces{})
	var err error
	if l.namespaces, err = parseNamespaces(valueOr(from.From, gatewayv1.NamespacesFromSame), from.Selector); err != nil {
		return problemf(gatewayv1.ListenerReasonUnsupportedValue, "allowedRoutes.%v", err)
	}
	return nil
}

func (l *listener) resolveTLS(r *run, o Object, tls *gatewayv1.ListenerTLSConfig) {
	r.warnOfOptions(o, tls.Options)
	switch mode := valueOr(tls.Mode, gatewayv1.TLSModeTerminate); {
	case mode == gatewayv1.TLSModePassthrough && l.Protocol == routing.TLS:
		l.Passthrough = true
		return
	case mode != gatewayv1.TLSModeTerminate:
		l.rejected = problemf(gatewayv1.ListenerReasonUnsupportedValue, "protocol %s does not support TLS mode %.32q", l.Protocol, mode)
		return
	}
	var first *problem
	if len(tls.CertificateRefs) == 0 {
		first = problemf(gatewayv1.ListenerReasonInvalidCertificateRef, "terminating TLS needs tls.certificateRefs")
	}
	for _, ref := range tls.CertificateRefs {
		id, names, p := r.refs().certificate(idOf(o), ref, string(gatewayv1.ListenerReasonInvalidCertificateRef))
		first = cmp.Or(first, p)
		if p == nil && !slices.Contains(l.Certificates, id) {
			l.Certificates = append(l.Certificates, id)
			l.certificateNames = append(l.certificateNames, names...)
		}
	}
	l.unresolved = cmp.Or(first, l.unresolved)
}

// warnOfOptions reports TLS options, all of which belong to other implementations.
func (r *run) warnOfOptions(o Object, options map[gatewayv1.AnnotationKey]gatewayv1.AnnotationValue) {
	for _, key := range slices.Sorted(maps.Keys(options)) {
		r.warn(o, "UnsupportedOption", "TLS option %.256s is not supported and has no effect", key)
	}
}

// These match "KEY=VALUE" of the options with which other implementations require a
// client certificate, or a newer version than TLS 1.2.
var (
	requiresClients = regexp.MustCompile(`(?i)=(istio_)?mutual$|/.*(mtls|client[-_]?(cert|auth|ca\b))`)
	requiresTLS13   = regexp.MustCompile(`(?i)/.*min.*=.*1[._]?3`)
)

// unenforcedOption rejects a TLS option without which more clients would be admitted.
func unenforcedOption(tls *gatewayv1.ListenerTLSConfig) *problem {
	options := valueOr(tls, gatewayv1.ListenerTLSConfig{}).Options
	for _, key := range slices.Sorted(maps.Keys(options)) {
		option := string(key) + "=" + string(options[key])
		if requiresClients.MatchString(option) || requiresTLS13.MatchString(option) {
			return problemf(gatewayv1.ListenerReasonUnsupportedValue,
				"TLS option %.256s restricts clients, and is not supported: remove it", key)
		}
	}
	return nil
}

// clientValidation is how HTTPS listeners check their clients' certificates.
type clientValidation struct {
	cas      string
	fallback bool
	problem  *problem
	// unknown is set instead of the others if the settings have an unknown field.
	unknown *problem
}

// resolveValidation returns nil if clients need no certificate.
func (r *run) resolveValidation(gateway routing.ID, spec *gatewayv1.FrontendTLSValidation) *clientValidation {
	if spec == nil {
		return nil
	}
	var refs []reference
	for _, ref := range spec.CACertificateRefs {
		refs = append(refs, refer(&ref.Group, &ref.Kind, ref.Namespace, ref.Name, coreKind("", gateway.Namespace)))
	}
	v := &clientValidation{fallback: spec.Mode == gatewayv1.AllowInsecureFallback}
	switch {
	case len(refs) == 0:
		v.problem = problemf(gatewayv1.ListenerReasonInvalidCACertificateRef, "client certificate validation needs caCertificateRefs")
	case spec.Mode != "" && spec.Mode != gatewayv1.AllowValidOnly && !v.fallback:
		v.problem = problemf(gatewayv1.ListenerReasonUnsupportedValue, "client certificate validation mode %.32q is unknown", spec.Mode)
	default:
		v.cas, v.problem = r.refs().trust(gateway, refs, string(gatewayv1.ListenerReasonInvalidCACertificateKind))
	}
	return v
}

func (l *listener) validateClients(v *clientValidation) {
	if v == nil || !l.usesTLS() || (l.rejected != nil && !l.hasUnknown) {
		return
	}
	if v.unknown != nil {
		l.rejected = cmp.Or(l.rejected, v.unknown)
		l.hasUnknown = true
		return
	}
	if l.Protocol != routing.HTTPS {
		return
	}

	l.guarded = true
	l.ClientCAs = v.cas
	l.InsecureFallback = v.fallback
	l.unresolved = cmp.Or(v.problem, l.unresolved)
	if v.cas == "" {
		l.rejected = cmp.Or(l.rejected, problemf(gatewayv1.ListenerReasonNoValidCACertificate, "%s", v.problem.message))
	}
}

// rejectUnvalidated rejects the terminating TLS listeners of a port whose own entry
// requires client certificates, unless that is meant for an HTTPS listener beside them.
func rejectUnvalidated(listeners []listener, validation map[int32]*clientValidation, earlier portUse) {
	for i := range listeners {
		l := &listeners[i]
		v := validation[int32(l.Port)]
		if v == nil || v.fallback || l.Protocol != routing.TLS || l.Passthrough {
			continue
		}

		validates := func(other listener) bool { return other.Protocol == routing.HTTPS && other.Port == l.Port }
		isUsed := slices.ContainsFunc(listeners, validates)
		for _, other := range earlier[l.port()] {
			isUsed = isUsed || validates(*other)
		}
		if !isUsed {
			l.guarded = true
			l.rejected = cmp.Or(l.rejected, problemf(gatewayv1.ListenerReasonUnsupportedValue,
				"tls.frontend.perPort requires client certificates on port %d, which only protocol HTTPS can check", l.Port))
		}
	}
}
