package gateway

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	networkingv1 "k8s.io/api/networking/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	mcsv1beta1 "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// A RoutePolicy is resolved once, and published under the ID of each target. The
// task that translates a target merges its policies into its row, and publishes
// what came of that for the policies' statuses.

func routePolicyJobs() []job {
	return []job{
		{stage: stageInputs, kind: routing.KindRoutePolicy, do: resolveRoutePolicy},
		{stage: stageRoutes, topic: attachedPolicies, do: applyServicePolicies},
		{stage: stageStatuses, kind: routing.KindRoutePolicy, do: reportRoutePolicy},
	}
}

// routePolicy is a RoutePolicy with its references resolved.
type routePolicy struct {
	age age
	// controls are the access controls, in the order in which they run.
	controls []routing.Filter
	// closed is why one of them cannot be enforced. The policy then has no filters.
	closed   *problem
	settings []setting
	// direct has the items of directClients, also if the policy is closed.
	direct []json.RawMessage
	// controlBytes and settingBytes are what each copy adds to a row. The former
	// includes the settings that protect.
	controlBytes, settingBytes int
}

// setting is the filter for one field of the spec.
type setting struct {
	field  string
	filter routing.Filter
	// protects is as in [routepolicy.Protects].
	protects bool
}

// hasSetting reports whether the policy has a setting that protects, or one that does not.
func (p *routePolicy) hasSetting(protects bool) bool {
	return slices.ContainsFunc(p.settings, func(s setting) bool { return s.protects == protects })
}

// restricts reports whether the policy is meant to keep some requests out.
func (p *routePolicy) restricts() bool { return p.closed != nil || len(p.controls) > 0 }

// attachedPolicy is a policy as it applies to one object.
type attachedPolicy struct {
	*routePolicy
	// sections has "" for the whole object.
	sections []string
}

// resolvedPolicy adds what only the policy's status needs.
type resolvedPolicy struct {
	*routePolicy
	targets []policyTarget
	// ignored has the invalid settings, and unresolved is the first bad reference.
	ignored    []string
	unresolved *problem
}

type policyTarget struct {
	id      routing.ID
	section string
	// rejected is set for a kind that cannot be a target.
	rejected *problem
}

var (
	// attachedPolicies is keyed by the target, and resolvedPolicies by the policy.
	attachedPolicies = newTopic[attachedPolicy]("attached RoutePolicies")
	resolvedPolicies = newTopic[resolvedPolicy]("resolved RoutePolicies")
)

// kindGroups has the API group of each kind that can be a target.
var kindGroups = map[string]string{
	routing.KindGateway: gatewayv1.GroupName, routing.KindListenerSet: gatewayv1.GroupName,
	routing.KindHTTPRoute: gatewayv1.GroupName, routing.KindGRPCRoute: gatewayv1.GroupName,
	routing.KindIngress: networkingv1.GroupName, routing.KindService: "", kindServiceImport: mcsv1beta1.GroupName,
}

func resolveRoutePolicy(r *run, id routing.ID) {
	o := get[*routepolicy.RoutePolicy](r, id.Namespace, id.Name)
	spec, ignored, malformed := routepolicy.Parse(o.Spec)
	targets, invalidTarget := routePolicyTargets(id.Namespace, spec.TargetRefs)
	b := &policyBuilder{run: r, id: id, ancestors: []routing.ID{id}}
	p := &routePolicy{age: ageOf(o)}
	controls, err := b.controls(&spec)
	if err == nil && len(controls) > 0 {
		err = invalidTarget
	}
	if invalid := checkDirectClients(id.Namespace, spec.DirectClients); invalid == nil {
		p.direct = spec.DirectClients
	} else {
		err = cmp.Or(err, invalid)
	}
	p.controlBytes = encodedSize(controls)
	if p.controlBytes > maxPolicyBytes {
		err = fmt.Errorf("its access controls take %d bytes, and the limit is %d", p.controlBytes, maxPolicyBytes)
	}
	settings, invalid, unprotected := b.settings(&spec.Settings, o.Spec)
	if err = cmp.Or(malformed, err, unprotected); err != nil {
		p.closed = asProblem(err)
		p.controlBytes = 0
	} else {
		p.controls = controls
		p.settings = settings
		ignored = append(ignored, invalid...)
	}
	for _, s := range p.settings {
		if s.protects {
			p.controlBytes += encodedSize(s.filter)
		} else {
			p.settingBytes += encodedSize(s.filter)
		}
	}
	resolved := resolvedPolicy{routePolicy: p, targets: targets, unresolved: b.unresolved}
	for _, err := range ignored {
		resolved.ignored = append(resolved.ignored, err.Error())
	}
	resolvedPolicies.publish(r, id, "", resolved)
	sections := map[routing.ID][]string{}
	for _, t := range targets {
		if t.rejected == nil || (p.closed != nil && isTargetKind(t.id.Kind)) {
			sections[t.id] = append(sections[t.id], t.section)
		}
	}
	for target, sections := range sections {
		attachedPolicies.publish(r, target, "", attachedPolicy{p, sections})
	}
}

func isTargetKind(kind string) bool {
	_, is := kindGroups[kind]
	return is
}

// routePolicyTargets also returns an error if a target has the wrong group. That
// is more likely a mistake than another API's object of the same kind and name.
func routePolicyTargets(namespace string, refs []routepolicy.TargetRef) (targets []policyTarget, wrongGroup error) {
	for i, ref := range refs {
		t := policyTarget{id: routing.ID{Kind: ref.Kind, Namespace: namespace, Name: ref.Name}, section: ref.SectionName}
		if slices.ContainsFunc(targets, func(o policyTarget) bool { return o.id == t.id && o.section == t.section }) {
			continue
		}
		switch group := kindGroups[ref.Kind]; {
		case !isTargetKind(ref.Kind):
			t.rejected = problemf(gatewayv1.PolicyReasonInvalid, "targetRefs[%d]: kind %.64q is not Gateway, "+
				"ListenerSet, HTTPRoute, GRPCRoute, Ingress, Service or ServiceImport", i, ref.Kind)
		case valueOr(ref.Group, group) != group:
			t.rejected = problemf(gatewayv1.PolicyReasonInvalid,
				"targetRefs[%d]: the group of a %s is %q, not %.64q", i, ref.Kind, group, *ref.Group)
			wrongGroup = cmp.Or(wrongGroup, errors.New(t.rejected.message))
		}
		targets = append(targets, t)
	}
	return targets, wrongGroup
}

// maxPolicyBytes is the share of a row that policies may take.
const maxPolicyBytes = routing.MaxRow * 3 / 4

func encodedSize(v any) int {
	text, _ := json.Marshal(v) // Filters always encode.
	return len(text)
}

// policyBuilder translates the fields of one policy, or one route's ExternalAuth.
type policyBuilder struct {
	run *run
	// id is the object that refers to others.
	id routing.ID
	// ancestors are for the status of the BackendTLSPolicies that it uses.
	ancestors  []routing.ID
	unresolved *problem
}

// refError is an error about a reference, with the reason for ResolvedRefs.
type refError struct{ problem }

func (e refError) Error() string { return e.message }

// badRef records a reference that cannot be used, and returns it as an error.
func (b *policyBuilder) badRef(p *problem) error {
	b.unresolved = cmp.Or(b.unresolved, p)
	return refError{*p}
}

// asProblem returns the reason and message of Accepted for an access control's error.
func asProblem(err error) *problem {
	const notPermitted = string(gatewayv1.RouteReasonRefNotPermitted)
	if ref, is := errors.AsType[refError](err); is && ref.reason == notPermitted {
		return &problem{notPermitted, err.Error()}
	}
	return problemf(gatewayv1.PolicyReasonInvalid, "%v", err)
}

// inField prefixes an error with the path of its field.
func inField(field string, err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%s: %w", field, err)
}
