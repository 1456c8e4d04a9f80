// Package foreign recognizes the objects with which other software configures or protects
// Services and routes. Causeway reads none of them, so "apply" rejects those that restrict access,
// and "gateway check" reports them.
package foreign

import (
	"cmp"
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"sync"

	"causeway/internal/kinds"
	"causeway/k8s/manifestfile"
	"causeway/lb/routing"
)

// Object is such an object, such as Envoy Gateway's SecurityPolicy.
type Object struct {
	ID            routing.ID
	Group, Source string
	// Targets have no name if a selector matches them. An access control may have none.
	Targets []routing.ID
	// Restricts is unset only if the object is known not to restrict access.
	Restricts bool
}

func lazyRegexp(text string) func() *regexp.Regexp {
	return sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(text) })
}

var (
	// controlKind matches the kinds that restrict access whatever they select.
	controlKind = lazyRegexp(`NetworkPolicy$|Auth(orization|entication)?Policy$|^(Peer|Request)Authentication$|` +
		`^(SecurityPolicy|ServerAuthorization|ServiceIntentions|MeshTrafficPermission|TrafficTarget)$`)
	// tuningKind matches the kinds that mostly tune a proxy.
	tuningKind = lazyRegexp(`Traffic|Telemetry|Observability|HealthCheck|Settings|LBPolicy|Option$|^XBackend|Session|^GCP\w+Policy$`)
	targetKind = lazyRegexp(`^(Gateway(Class)?|ListenerSet|(HTTP|GRPC|TLS|TCP|UDP)Route|Service(Import)?)$`)

	restriction = lazyRegexp(`(?i)auth[nz]?\b|auth(entic|oriz)|allow-?list|white-?list|deny|block|rate-?limit|connectionLimit|` +
		`jwt|oidc|\biap\b|rbac|waf|security|clientValidation|plugins|middlewares|source-?range`)
)

// NamesRestriction reports whether a text has the name of an access control.
func NamesRestriction(text string) bool { return restriction().MatchString(text) }

// gatewayLabel selects the pods of a Gateway.
const gatewayLabel = "gateway.networking.k8s.io/gateway-name"

type targetRef struct{ Kind, Name, Namespace string }

// Recognize reports false for Causeway's own kinds, and for objects that neither have a target nor
// restrict access. namespace is the default.
func Recognize(it manifestfile.Item, namespace string) (Object, bool) {
	group, _, _ := strings.Cut(it.APIVersion, "/")
	isOwn := func(k kinds.Kind) bool { return k.Name == it.Kind && k.Group == group }
	if !strings.Contains(group, ".") || slices.ContainsFunc(kinds.All, isOwn) {
		return Object{}, false
	}

	var whole struct {
		Metadata struct{ Namespace, Name string }
		Spec     json.RawMessage
	}
	var spec struct {
		TargetRef                   targetRef
		TargetRefs, TargetSelectors []targetRef
		Selector                    struct{ MatchLabels map[string]string }
	}
	_ = json.Unmarshal(it.JSON, &whole) // Another API's fields may have other types.
	_ = json.Unmarshal(whole.Spec, &spec)

	o := Object{
		ID:    routing.ID{Kind: it.Kind, Namespace: cmp.Or(whole.Metadata.Namespace, namespace), Name: whole.Metadata.Name},
		Group: group, Source: it.Source,
	}
	isControl := controlKind().MatchString(it.Kind) || (it.Kind == "Server" && group == "policy.linkerd.io")

	refs := slices.Concat(spec.TargetRefs, spec.TargetSelectors, []targetRef{spec.TargetRef})
	if name := cmp.Or(spec.Selector.MatchLabels[gatewayLabel], spec.Selector.MatchLabels["istio.io/gateway-name"]); name != "" && isControl {
		refs = append(refs, targetRef{Kind: routing.KindGateway, Name: name})
	}
	for _, ref := range refs {
		if targetKind().MatchString(ref.Kind) {
			o.Targets = append(o.Targets, routing.ID{Kind: ref.Kind, Namespace: cmp.Or(ref.Namespace, o.ID.Namespace), Name: ref.Name})
		}
	}
	if !isControl && o.Targets == nil {
		return Object{}, false
	}

	o.Restricts = isControl || !tuningKind().MatchString(it.Kind) || restriction().Match(whole.Spec)
	return o, true
}
