// Package ingress translates one Ingress, with the annotations of Cilium and
// ingress-nginx, to rules and load balancer settings.
//
// An annotation that cannot be honored yields a [Warning]. If it restricts
// access, the Ingress's rules are also closed. The package does no I/O and
// keeps no state.
package ingress

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb"
	"causeway/lb/routing"
)

// Reasons of warnings.
const (
	ReasonUnsupported = "UnsupportedAnnotation"
	ReasonInvalid     = "InvalidAnnotation"
	ReasonClosed      = "RouteClosed"
	ReasonRule        = "InvalidRule"
	ReasonBackend     = "InvalidBackend"
	ReasonCertificate = "InvalidCertificate"
	ReasonConflict    = "PathConflict"
)

// Warning is a problem that the Ingress's author should hear of.
type Warning struct{ Reason, Message string }

// Resolver looks up the objects that an Ingress refers to.
type Resolver interface {
	// Backend returns a TCP port of a Service, with Invalid set if there is none.
	Backend(service lb.Name, port networkingv1.ServiceBackendPort) routing.Backend
	// Import is Backend for a ServiceImport's only port.
	Import(name lb.Name) routing.Backend
	// HasService reports whether a Service exists.
	HasService(lb.Name) bool
	// Annotations returns [OfBackend] of a Service's annotations.
	Annotations(service lb.Name) map[string]string
	// Certificate returns why a Secret cannot be used for TLS, or nil.
	Certificate(secret routing.ID) error
	// CAs returns the PEM certificates in a Secret's ca.crt.
	CAs(secret routing.ID) (string, error)
	// CRL returns the PEM revocation lists in a Secret's ca.crl, if it has that.
	CRL(secret routing.ID) (string, error)
	// LacksKey reports whether a Secret exists and has no tls.key.
	LacksKey(secret routing.ID) bool
	// Users returns the ID for [routing.BasicAuth]. The hashes are in one entry of
	// the Secret or, if key is empty, in one entry for each user.
	Users(secret routing.ID, key string) (routing.ID, error)
	// Headers returns the entries of a ConfigMap that holds headers.
	Headers(configMap routing.ID) (map[string]string, error)
	// Permit returns why an Ingress may not refer to an object, or nil.
	Permit(from, to routing.ID) error
}

// Options is what an Ingress's translation depends on.
type Options struct {
	Resolver Resolver
	// CheckRegex returns why a proxy cannot use an expression, or nil.
	CheckRegex func(string) error
	// Guarded is set if a RoutePolicy adds an access control to the rules. That closes
	// TLS passthrough and invalid paths, as an annotation would.
	Guarded bool
	// CiliumClass is set if the Ingress's class is Cilium's.
	CiliumClass bool
	// Dedicated is the default of [LoadBalancer.Dedicated].
	Dedicated bool
	// ClassAnnotations are those of the IngressClass.
	ClassAnnotations map[string]string
	// HasDefaultCertificate is set if the class has a usable [DefaultCertificate].
	HasDefaultCertificate bool
}

// Result is what an Ingress asks for.
type Result struct {
	// Rules serve HTTP and HTTPS, or only HTTP if Passthrough is not empty.
	Rules        []routing.Rule
	Certificates []routing.HostCertificate
	// Passthrough has one rule per host whose TLS connections are forwarded.
	Passthrough  []routing.Rule
	LoadBalancer LoadBalancer
	Warnings     []Warning

	// TLSHosts and RedirectUnmatched are those of [routing.Route].
	TLSHosts          []string
	RedirectUnmatched bool

	// The following are for the [Neighbors] of the load balancer's Ingresses. Hosts
	// has those of spec.rules, sorted, unless they only serve ACME challenges.
	Hosts []string
	// RegexHosts are those whose paths ingress-nginx takes for expressions.
	RegexHosts []string
	Shared     map[string]HostSettings

	id routing.ID
	// copied has the hosts whose rules are copies of those without a host.
	copied map[string]bool
	// guarded is set if the Ingress admits only some clients, and ownBackendTLS if it
	// has proxy-ssl settings.
	guarded, ownBackendTLS bool
}

// translation is the state of one call of Translate.
type translation struct {
	*networkingv1.Ingress
	Options
	// cilium is set if ImplementationSpecific paths have Cilium's meaning.
	cilium bool
	// read holds the annotations that something has looked at.
	read map[string]bool
	// closed is set once an access control has turned out to be unenforceable.
	closed *routing.Closed
	// guard is set if such an access control applies to whole hosts.
	guard *Guard
	// inTLS has the hosts of spec.tls, and "" for an entry without any.
	inTLS map[string]bool
	// aliased has the further names that the Ingress gives its hosts.
	aliased []Alias
	// referenced counts the bytes from Secrets and ConfigMaps in each rule.
	referenced int
	Result
}

// Translate returns the rules and settings of an Ingress.
func Translate(ing *networkingv1.Ingress, options Options) Result {
	t := &translation{Ingress: ing, Options: options, read: map[string]bool{}, inTLS: hostsOf(ing.Spec.TLS)}
	t.cilium = t.isForCilium()
	t.id = routing.ID{Kind: routing.KindIngress, Namespace: ing.Namespace, Name: ing.Name}
	t.LoadBalancer, t.Hosts = t.loadBalancer(), ruleHosts(ing)
	s := t.settings()
	t.aliased = t.aliases(s)
	t.reportUnread(s)
	if s.passthrough {
		t.passthrough(s)
	} else {
		t.certificates()
		t.rules(s)
	}
	t.describeHosts(s)
	return t.Result
}

func (t *translation) warn(reason, format string, args ...any) {
	if w := (Warning{reason, fmt.Sprintf(format, args...)}); !slices.Contains(t.Warnings, w) {
		t.Warnings = append(t.Warnings, w)
	}
}

// closing warns of an access control that cannot be enforced, and returns the
// response of the rules that it should have protected.
func (t *translation) closing(annotation, problem string) *routing.Closed {
	t.warn(ReasonClosed, "annotation %s %s. Ignoring the annotation could expose the backends, so requests get 503 "+
		"until it is fixed or removed", annotation, problem)
	reason := "annotation " + annotation + " cannot be enforced"
	return &routing.Closed{Status: http.StatusServiceUnavailable, Reason: reason, Guards: true}
}

// close closes all rules.
func (t *translation) close(annotation, problem string) {
	if closed := t.closing(annotation, problem); t.closed == nil {
		t.closed = closed
	}
}

// certificates resolves spec.tls. Redirects to HTTPS do not depend on the
// outcome, so a missing Secret never exposes a host over plain HTTP.
func (t *translation) certificates() {
	for i, entry := range t.Spec.TLS {
		id := routing.ID{Kind: routing.KindSecret, Namespace: t.Namespace, Name: entry.SecretName}
		if id.Name == "" {
			if !t.HasDefaultCertificate {
				t.warn(ReasonCertificate, "spec.tls[%d] has no secretName, so HTTPS works only if another Ingress "+
					"has a certificate for its hosts. Name a Secret, or set %s on the IngressClass", i, DefaultCertificate)
			}
		} else if err := t.Resolver.Certificate(id); err == nil {
			t.Certificates = append(t.Certificates, routing.HostCertificate{Hosts: entry.Hosts, Certificate: id})
		} else if t.HasDefaultCertificate {
			t.warn(ReasonCertificate, "spec.tls[%d]: %v. Its hosts get the default certificate until then", i, err)
		} else {
			t.warn(ReasonCertificate, "spec.tls[%d]: %v. Its hosts have no certificate until that is fixed", i, err)
		}
	}
}

// backend resolves a backend, and applies the annotations to it.
func (t *translation) backend(ref networkingv1.IngressBackend, s *settings) []routing.Backend {
	var b routing.Backend
	switch r := ref.Resource; {
	case ref.Service != nil:
		b = t.Resolver.Backend(lb.Name{Namespace: t.Namespace, Name: ref.Service.Name}, ref.Service.Port)
	case r != nil && r.Kind == "ServiceImport" && r.APIGroup != nil && *r.APIGroup == "multicluster.x-k8s.io":
		b = t.Resolver.Import(lb.Name{Namespace: t.Namespace, Name: r.Name})
	default:
		b.Invalid = "a backend must be a Service or a ServiceImport"
	}
	b.Weight = 1
	if b.Invalid != "" {
		t.warn(ReasonBackend, "%s. Its requests fail until that is fixed", b.Invalid)
		return []routing.Backend{b}
	}
	switch s.protocol {
	case "HTTP", "HTTPS":
		b.HTTP2 = false
	case "GRPC", "GRPCS":
		b.HTTP2 = true
	}

	// Only annotations that verify the backend too replace a BackendTLSPolicy.
	verifies := s.backendTLS != nil && !s.backendTLS.Unverified
	if b.TLS != nil && s.backendTLS != nil {
		b.TLS = new(*b.TLS)
		b.TLS.ClientCertificate = s.backendTLS.ClientCertificate
	}
	if (s.protocol == "HTTPS" || s.protocol == "GRPCS") && (b.TLS == nil || verifies) {
		b.TLS = tlsTo(b, *cmp.Or(s.backendTLS, &routing.BackendTLS{Unverified: true}))
	}
	b.Balancing = s.balancing
	return []routing.Backend{b}
}

// isForCilium reports whether the Ingress was written for Cilium rather than for ingress-nginx.
func (t *translation) isForCilium() bool {
	return t.CiliumClass || (t.hasPrefix(cilium, ciliumOld) && !t.hasPrefix(nginx))
}
