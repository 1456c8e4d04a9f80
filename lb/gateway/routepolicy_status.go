package gateway

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"k8s.io/apimachinery/pkg/api/equality"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// overrides has a value for each route whose policy replaces a setting of a
// listener or Service. The part is "SECTION/FIELD", and the section may be empty.
var overrides = newTopic[struct{}]("overridden settings")

// targetStatus is what came of a policy at one target. Each field is a condition's cause.
type targetStatus struct {
	rejected, closed, ignored, conflict, overridden, bypass *problem
	// guardsService is set if the target is a Service that the policy restricts.
	guardsService bool
}

func reportRoutePolicy(r *run, id routing.ID) {
	o := get[*routepolicy.RoutePolicy](r, id.Namespace, id.Name)
	p, _ := resolvedPolicies.one(r, id, "")
	ours := func(s gatewayv1.PolicyAncestorStatus) bool { return s.ControllerName == ControllerName }
	same := func(a, b gatewayv1.PolicyAncestorStatus) bool {
		return ours(b) && sameParent(a.AncestorRef, b.AncestorRef)
	}
	has := o.Status.Ancestors
	summary := p.verdict()
	var want []gatewayv1.PolicyAncestorStatus
	report := func(ancestor routing.ID, section string, v targetStatus) {
		s := gatewayv1.PolicyAncestorStatus{AncestorRef: ancestorRef(ancestor), ControllerName: ControllerName}
		if section != "" {
			s.AncestorRef.SectionName = new(gatewayv1.SectionName(section))
		}
		if slices.ContainsFunc(want, func(w gatewayv1.PolicyAncestorStatus) bool { return same(s, w) }) {
			return
		}
		if i := slices.IndexFunc(has, func(h gatewayv1.PolicyAncestorStatus) bool { return same(s, h) }); i >= 0 {
			s.Conditions = has[i].Conditions
		}
		s.Conditions = r.conditions(o, s.Conditions, v.conditions(p.unresolved)...)
		want, summary = append(want, s), summary.and(v)
	}
	for _, t := range p.targets {
		report(t.id, t.section, p.verdictAt(r, t))
	}
	users := policyAncestors.all(r, id, "")
	slices.SortFunc(users, compareIDs)
	for _, ancestor := range users[:min(len(users), maxAncestors)] {
		report(ancestor, "", p.verdict().closing(p.closed))
	}
	if len(want) == 0 {
		summary.rejected = cmp.Or(summary.rejected, problemf(gatewayv1.PolicyReasonTargetNotFound,
			"it has no targetRefs, and no accepted route has it as a filter"))
	}
	status := routepolicy.Status{
		Conditions: r.conditions(o, o.Status.Conditions, summary.conditions(p.unresolved)...),
		Ancestors:  replaceOurs(has, want, maxAncestors, ours, same),
	}
	if !equality.Semantic.DeepEqual(status, o.Status) {
		o = o.DeepCopy()
		o.Status = status
		r.status(o)
	}
}

// verdict returns what holds at every target.
func (p resolvedPolicy) verdict() targetStatus {
	v := targetStatus{rejected: p.closed}
	if len(p.ignored) > 0 {
		v.ignored = problemf(gatewayv1.PolicyReasonInvalid, "ignored: %s", strings.Join(p.ignored, "; "))
	}
	if len(p.controls)+len(p.settings)+len(p.direct) == 0 {
		v.rejected = cmp.Or(v.rejected, v.ignored, problemf(gatewayv1.PolicyReasonInvalid, "the spec sets nothing"))
	}
	return v
}

// closing adds that the target rejects requests, if there is a reason.
func (v targetStatus) closing(why *problem) targetStatus {
	if why != nil {
		v.closed = problemf(reasonClosed, "requests are rejected until this is fixed: %s", why.message)
	}
	return v
}

func (p resolvedPolicy) verdictAt(r *run, t policyTarget) targetStatus {
	v := p.verdict()
	state, served := targetStates.one(r, t.id, "")
	switch {
	case t.rejected != nil && (p.closed == nil || !served):
		v.rejected = t.rejected
		return v
	case !served || (state.unserved && state.closed == nil):
		v.rejected = cmp.Or(p.closed, problemf(gatewayv1.PolicyReasonTargetNotFound,
			"%s does not exist, or Causeway does not serve it", t.id))
		return v
	case t.section != "" && !slices.Contains(state.sections, t.section):
		v.rejected = problemf(gatewayv1.PolicyReasonTargetNotFound, "%s has no section %q", t.id, t.section)
		if p.restricts() {
			v = v.closing(v.rejected)
		}
		return v
	case !p.restricts() && (state.closed == nil || !p.hasSetting(true)):
	case p.closed != nil, state.closed != nil:
		return v.closing(cmp.Or(p.closed, state.closed))
	default:
		if parts := state.closedIn(t.section); parts != "" {
			v.closed = &problem{reasonClosed, parts}
		}
		v.guardsService = t.id.Kind == routing.KindService || t.id.Kind == kindServiceImport
		if state.bypass != "" {
			v.bypass = &problem{ReasonBypass, state.bypass}
		}
	}
	if state.noSettings && p.hasSetting(false) {
		v.ignored = problemf(gatewayv1.PolicyReasonInvalid,
			"ignored: the settings that protect nothing, because %s is too large with a copy of them for each rule or listener", t.id)
		if len(p.controls) == 0 && !p.hasSetting(true) {
			v.rejected = v.ignored
		}
		return v
	}
	return p.withConflicts(r, v, t, r.policiesFor(t.id, state.sections))
}

// closedIn returns why parts of a section, or of the whole target, are closed.
func (s targetState) closedIn(section string) string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(s.closedParts)) {
		if section == "" || section == name {
			all = append(all, s.closedParts[name])
		}
	}
	return strings.Join(all, "; ")
}

// withConflicts adds the settings that other policies win.
func (p resolvedPolicy) withConflicts(r *run, v targetStatus, t policyTarget, set *policySet) targetStatus {
	var lost, replaced []string
	for _, s := range p.settings {
		if s.field == fieldMaxBodySize {
			continue
		}
		if winner := set.winner(t.section, s.field); winner != nil && winner.age != p.age {
			lost = append(lost, fmt.Sprintf("%s is set by %s, which is older", s.field, winner.age.id))
			continue
		}
		for _, name := range set.state.sections {
			if winner := set.winner(name, s.field); t.section == "" && winner != nil && winner.age != p.age {
				replaced = append(replaced, fmt.Sprintf("%s of section %s is set by %s", s.field, name, winner.age.id))
			}
		}
		if overrides.count(r, t.id, t.section+"/"+s.field) > 0 {
			replaced = append(replaced, s.field+" is set by the policies of some routes")
		}
	}
	if len(lost) > 0 {
		v.conflict = problemf(gatewayv1.PolicyReasonConflicted, "%s", strings.Join(lost, "; "))
	}
	if len(lost) == len(p.settings) && len(p.controls)+len(p.direct) == 0 {
		v.rejected = cmp.Or(v.rejected, v.conflict)
	}
	if len(replaced) > 0 {
		v.overridden = problemf(routepolicy.ConditionOverridden, "%s", strings.Join(replaced, "; "))
	}
	return v
}

// and returns the first problem of each sort.
func (v targetStatus) and(w targetStatus) targetStatus {
	return targetStatus{
		cmp.Or(v.rejected, w.rejected), cmp.Or(v.closed, w.closed), cmp.Or(v.ignored, w.ignored),
		cmp.Or(v.conflict, w.conflict), cmp.Or(v.overridden, w.overridden), cmp.Or(v.bypass, w.bypass),
		v.guardsService || w.guardsService,
	}
}

func (v targetStatus) conditions(unresolved *problem) []metav1.Condition {
	all := []metav1.Condition{outcome(accepted, v.rejected), outcome(resolvedRefs, unresolved)}
	raise := func(kind string, p *problem) {
		if p != nil {
			all = append(all, raised(kind, p))
		}
	}
	raise(routepolicy.ConditionClosed, v.closed)
	raise(partiallyInvalid, v.ignored)
	raise(conflicted, v.conflict)
	raise(routepolicy.ConditionOverridden, v.overridden)
	if v.bypass != nil || v.guardsService {
		all = append(all, outcome(ConditionEnforced, v.bypass))
	}
	return all
}
