package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/equality"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// maxAncestors is Gateway API's limit for status.ancestors.
const maxAncestors = 16

// tlsPolicy is a BackendTLSPolicy, as it applies to one Service.
type tlsPolicy struct {
	age age
	// sections are port names, and "" for the whole Service.
	sections             []string
	tls                  *routing.BackendTLS
	rejected, unresolved *problem
	// misses is set if one of the sections is not a port of the Service.
	misses bool
}

var (
	// tlsPolicies is keyed by the Service or ServiceImport.
	tlsPolicies = newTopic[tlsPolicy]("TLS policies")
	// policyUses has a value for each route from an ancestor to a Service with
	// a policy. policyAncestors has one for each ancestor, keyed by the Service,
	// so that a policy's status does not depend on the number of routes.
	policyUses      = newTopic[struct{}]("policy uses")
	policyAncestors = newTopic[routing.ID]("policy ancestors")
)

// policyUse packs two IDs into one. Neither a kind nor a name contains NUL.
func policyUse(service, ancestor routing.ID) routing.ID {
	return routing.ID{Kind: service.Kind + "\x00" + ancestor.Kind, Namespace: service.Namespace + "\x00" + ancestor.Namespace, Name: service.Name + "\x00" + ancestor.Name}
}

func summarizePolicyUse(r *run, use routing.ID) {
	var service, ancestor routing.ID
	service.Kind, ancestor.Kind, _ = strings.Cut(use.Kind, "\x00")
	service.Namespace, ancestor.Namespace, _ = strings.Cut(use.Namespace, "\x00")
	service.Name, ancestor.Name, _ = strings.Cut(use.Name, "\x00")
	policyAncestors.publish(r, service, "", ancestor)
}

// policyTargets returns the Services that a policy targets, and their sections.
func policyTargets(o *gatewayv1.BackendTLSPolicy) (services []routing.ID, sections map[routing.ID][]string) {
	sections = map[routing.ID][]string{}
	for _, t := range o.Spec.TargetRefs {
		if ref := refer(&t.Group, &t.Kind, nil, t.Name, coreKind("", o.Namespace)); ref.isService() {
			if sections[ref.ID] == nil {
				services = append(services, ref.ID)
			}
			sections[ref.ID] = append(sections[ref.ID], string(valueOr(t.SectionName, "")))
		}
	}
	return services, sections
}

func resolvePolicy(r *run, id routing.ID) {
	o := get[*gatewayv1.BackendTLSPolicy](r, id.Namespace, id.Name)
	tls, err := backendTLS(o.Spec.Validation)
	policy := tlsPolicy{age: ageOf(o), tls: tls}
	var refs []reference
	for _, ref := range o.Spec.Validation.CACertificateRefs {
		refs = append(refs, refer(&ref.Group, &ref.Kind, nil, ref.Name, coreKind("", id.Namespace)))
	}
	tls.CAs, policy.unresolved = r.refs().trust(id, refs, string(gatewayv1.BackendTLSPolicyReasonInvalidKind))
	if err := cmp.Or(unknownIn(o).Err(), err); err != nil {
		policy.rejected = problemf(gatewayv1.PolicyReasonInvalid, "%v", err)
	} else if len(refs) > 0 && tls.CAs == "" {
		policy.rejected = problemf(gatewayv1.BackendTLSPolicyReasonNoValidCACertificate, "%s", policy.unresolved.message)
	}
	services, sections := policyTargets(o)
	for _, service := range services {
		s, exists := r.refs().service(service)
		policy.sections = sections[service]
		policy.misses = exists && slices.ContainsFunc(policy.sections, s.lacksSection)
		tlsPolicies.publish(r, service, "", policy)
	}
}

func backendTLS(spec gatewayv1.BackendTLSPolicyValidation) (*routing.BackendTLS, error) {
	tls := &routing.BackendTLS{Hostname: string(spec.Hostname)}
	switch wellKnown := valueOr(spec.WellKnownCACertificates, ""); {
	case (wellKnown == "") == (len(spec.CACertificateRefs) == 0):
		return tls, errors.New("validation needs either caCertificateRefs or wellKnownCACertificates")
	case wellKnown != "" && wellKnown != gatewayv1.WellKnownCACertificatesSystem:
		return tls, fmt.Errorf("wellKnownCACertificates %.64q is not supported: use System", wellKnown)
	}
	first := checkHostname(tls.Hostname, false)
	for _, san := range spec.SubjectAltNames {
		switch san.Type {
		case gatewayv1.HostnameSubjectAltNameType:
			first = cmp.Or(first, checkHostname(string(san.Hostname), true))
			tls.DNSNames = append(tls.DNSNames, string(san.Hostname))
		case gatewayv1.URISubjectAltNameType:
			if u, err := url.Parse(string(san.URI)); err != nil || !u.IsAbs() {
				return tls, fmt.Errorf("subjectAltName %.256q is not an absolute URI", san.URI)
			}
			tls.URIs = append(tls.URIs, string(san.URI))
		default:
			return tls, fmt.Errorf("subjectAltName type %.32q is not Hostname or URI", san.Type)
		}
	}
	return tls, first
}

// oldestPolicy returns the policy that wins a section, or nil. An invalid one
// wins too, so that breaking a policy does not activate a weaker one.
func oldestPolicy(policies []tlsPolicy, section string) (oldest *tlsPolicy) {
	for i, p := range policies {
		if slices.Contains(p.sections, section) && (oldest == nil || p.age.compare(oldest.age) < 0) {
			oldest = &policies[i]
		}
	}
	return oldest
}

// policyForPort returns a port's policy, or nil. A port without one gets a rejected
// policy if any names a port that does not exist, since it may have been meant.
func policyForPort(policies []tlsPolicy, name string) *tlsPolicy {
	if p := cmp.Or(oldestPolicy(policies, name), oldestPolicy(policies, "")); p != nil {
		return p
	}

	missing := slices.DeleteFunc(slices.Clone(policies), func(p tlsPolicy) bool { return !p.misses })
	if len(missing) == 0 {
		return nil
	}

	oldest := slices.MinFunc(missing, func(a, b tlsPolicy) int { return a.age.compare(b.age) })
	oldest.rejected = problemf(gatewayv1.PolicyReasonTargetNotFound, "it names a port that does not exist")
	return &oldest
}

func (s service) lacksSection(name string) bool {
	return name != "" && !slices.ContainsFunc(s.ports, func(p servicePort) bool { return p.name == name })
}

// policyOutcome returns why a policy does not apply to one of its Services.
func (r *run) policyOutcome(id, target routing.ID) (rejected, unresolved *problem) {
	policies := tlsPolicies.all(r, target, "")
	own := policies[slices.IndexFunc(policies, func(p tlsPolicy) bool { return p.age.id == id })]
	s, exists := r.refs().service(target)
	for _, section := range own.sections {
		switch winner := oldestPolicy(policies, section).age.id; {
		case !exists:
			rejected = problemf(gatewayv1.PolicyReasonTargetNotFound, "%s does not exist", target)
		case s.lacksSection(section):
			rejected = problemf(gatewayv1.PolicyReasonTargetNotFound,
				"%s has no port named %s, so routes do not use its ports that have no policy", target, section)
		case winner != id:
			rejected = problemf(gatewayv1.PolicyReasonConflicted, "%s has the same target and takes precedence", winner)
		}
	}
	return cmp.Or(rejected, own.rejected), own.unresolved
}

func reportPolicy(r *run, id routing.ID) {
	o := get[*gatewayv1.BackendTLSPolicy](r, id.Namespace, id.Name)
	rejections := map[routing.ID]*problem{}
	var ancestors []routing.ID
	var unresolved *problem
	targets, _ := policyTargets(o)
	for _, target := range targets {
		var rejected *problem
		rejected, unresolved = r.policyOutcome(id, target)
		for _, a := range policyAncestors.all(r, target, "") {
			ancestors = append(ancestors, a)
			rejections[a] = cmp.Or(rejections[a], rejected)
		}
	}
	slices.SortFunc(ancestors, compareIDs)
	ours := func(s gatewayv1.PolicyAncestorStatus) bool { return s.ControllerName == ControllerName }
	same := func(a, b gatewayv1.PolicyAncestorStatus) bool {
		return ours(b) && sameParent(a.AncestorRef, b.AncestorRef)
	}
	has := o.Status.Ancestors
	var want []gatewayv1.PolicyAncestorStatus
	for _, a := range slices.Compact(ancestors) {
		s := gatewayv1.PolicyAncestorStatus{AncestorRef: ancestorRef(a), ControllerName: ControllerName}
		if i := slices.IndexFunc(has, func(h gatewayv1.PolicyAncestorStatus) bool { return same(s, h) }); i >= 0 {
			s.Conditions = has[i].Conditions
		}
		s.Conditions = r.conditions(o, s.Conditions, outcome(accepted, rejections[a]), outcome(resolvedRefs, unresolved))
		want = append(want, s)
	}
	if len(want) > 0 {
		r.warnOfOptions(o, o.Spec.Options)
		r.reportUnknown(o)
	}
	if status := replaceOurs(has, want, maxAncestors, ours, same); !equality.Semantic.DeepEqual(status, has) {
		o = o.DeepCopy()
		o.Status.Ancestors = status
		r.status(o)
	}
}

func ancestorRef(id routing.ID) gatewayv1.ParentReference {
	group := gatewayv1.Group(kindGroups[id.Kind])
	if id.Kind == routepolicy.Kind {
		group = routepolicy.Group
	}
	return gatewayv1.ParentReference{Group: &group, Kind: new(gatewayv1.Kind(id.Kind)), Namespace: new(gatewayv1.Namespace(id.Namespace)), Name: gatewayv1.ObjectName(id.Name)}
}
