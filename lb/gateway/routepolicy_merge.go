package gateway

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

// policySet is the policies of one target, which its task merges into its row.
type policySet struct {
	target routing.ID
	// policies has the oldest first.
	policies []attachedPolicy
	state    targetState
}

// targetState is what came of a target's policies. A target has one only if it has
// a policy, and belongs to Causeway.
type targetState struct {
	// sections are the names that a sectionName may have.
	sections []string
	// unserved is set if the target is not accepted.
	unserved bool
	// closed is why the access controls cannot be enforced at all.
	closed *problem
	// closedParts says, by section, where they reject everything although they are
	// valid. The key "" is for parts without a name.
	closedParts map[string]string
	// noSettings is set if the settings do not fit in the row. Those that protect stay.
	noSettings bool
	// bypass says how clients can avoid the access controls.
	bypass string
}

var targetStates = newTopic[targetState]("targets of RoutePolicies")

// policiesFor returns a target's policies. One that restricts a section that does
// not exist closes the target, since the section may have been renamed.
func (r *run) policiesFor(target routing.ID, sections []string) *policySet {
	s := &policySet{target: target, policies: attachedPolicies.all(r, target, "")}
	s.state.sections = sections
	slices.SortFunc(s.policies, func(a, b attachedPolicy) int { return a.age.compare(b.age) })
	for _, p := range s.policies {
		for _, name := range p.sections {
			if p.restricts() && name != "" && !slices.Contains(sections, name) {
				s.state.closed = cmp.Or(s.state.closed, problemf(gatewayv1.PolicyReasonTargetNotFound,
					"%s restricts section %q, which %s does not have", p.age.id, name, target))
			}
		}
	}
	return s
}

// publish tells the policies' statuses of the target.
func (s *policySet) publish(r *run) {
	if len(s.policies) > 0 {
		targetStates.publish(r, s.target, "", s.state)
	}
}

func (p attachedPolicy) covers(section string) bool {
	return slices.Contains(p.sections, "") || slices.Contains(p.sections, section)
}

// restricts reports whether a section has an access control, or is closed.
func (s *policySet) restricts(section string) bool {
	return s.state.closed != nil ||
		slices.ContainsFunc(s.policies, func(p attachedPolicy) bool { return p.covers(section) && p.restricts() })
}

// fit gives up the settings, and then closes the target, if a copy of the filters
// for each of uses would take more than limit bytes. It runs before they are
// encoded, so that a policy cannot exhaust the controller's memory.
func (s *policySet) fit(uses []string, limit int) {
	var controls, settings int
	for _, p := range s.policies {
		for _, section := range uses {
			if p.covers(section) {
				controls += p.controlBytes
				settings += p.settingBytes
			}
		}
	}
	s.state.noSettings = controls+settings > limit
	if controls > limit {
		s.tooLarge()
	}
}

// tooLarge closes the target, if it has an access control or a setting that protects.
func (s *policySet) tooLarge() {
	s.state.noSettings = true
	if slices.ContainsFunc(s.policies, func(p attachedPolicy) bool { return p.restricts() || p.hasSetting(true) }) {
		s.state.closed = cmp.Or(s.state.closed, problemf(gatewayv1.PolicyReasonInvalid,
			"%s is too large with a copy of its policies for each rule or listener: split it", s.target))
	}
}

// closePart records that a section rejects everything under its access controls.
func (s *policySet) closePart(section, why string) {
	if s.state.closedParts == nil {
		s.state.closedParts = map[string]string{}
	}
	s.state.closedParts[section] = why
}

// winner returns the policy whose setting applies to a section, or nil.
func (s *policySet) winner(section, field string) *attachedPolicy {
	for _, level := range []string{section, ""} {
		for i, p := range s.policies {
			if slices.Contains(p.sections, level) && p.has(field) {
				return &s.policies[i]
			}
		}
	}
	return nil
}

func (p *routePolicy) has(field string) bool {
	return slices.ContainsFunc(p.settings, func(s setting) bool { return s.field == field })
}

// sectionPolicy is what the policies of one level mean for a listener, rule or port.
type sectionPolicy struct {
	controls []routing.Filter
	settings []setting
	closed   *problem
}

// at merges the policies of a section with those of the whole target.
func (s *policySet) at(section string) (out sectionPolicy) {
	out.closed = s.state.closed
	for _, p := range s.policies {
		if !p.covers(section) {
			continue
		}
		out.closed = cmp.Or(out.closed, p.closing())
		out.controls = append(out.controls, countedAt(s.target, p.controls)...)
		for _, own := range p.settings {
			fits := own.protects || !s.state.noSettings
			if fits && (own.field == fieldMaxBodySize || s.winner(section, own.field).age == p.age) {
				out.settings = append(out.settings, own)
			}
		}
	}
	sortControls(out.controls)
	return out
}

// closing returns why the policy closes its targets, for their statuses, or nil.
func (p *routePolicy) closing() *problem {
	if p.closed == nil {
		return nil
	}
	return &problem{p.closed.reason, fmt.Sprintf("%s cannot be enforced: %s", p.age.id, p.closed.message)}
}

func sortControls(controls []routing.Filter) {
	slices.SortStableFunc(controls, func(a, b routing.Filter) int { return cmp.Compare(controlRank(a), controlRank(b)) })
}

// countedAt gives limits a bucket for each target. With one bucket, a request that
// passes two targets of a policy would count twice.
func countedAt(target routing.ID, controls []routing.Filter) []routing.Filter {
	controls = slices.Clone(controls)
	for i := range controls {
		if f := &controls[i]; f.RateLimit != nil {
			f.RateLimit = new(*f.RateLimit)
			f.RateLimit.Bucket += " at " + target.String()
		} else if f.ConnectionLimit != nil {
			f.ConnectionLimit = new(*f.ConnectionLimit)
			f.ConnectionLimit.Bucket += " at " + target.String()
		}
	}
	return controls
}

// filters returns the filters of a listener or port.
func (p sectionPolicy) filters() []routing.Filter {
	if p.closed != nil {
		return []routing.Filter{{Respond: &routing.Respond{
			Status: http.StatusServiceUnavailable, Body: "route is invalid\n", Closed: p.closed.message,
		}}}
	}
	return p.around(nil)
}

// closedBy returns what a rule responds with while a policy cannot be enforced.
func closedBy(p *problem) *routing.Closed {
	return &routing.Closed{Status: http.StatusServiceUnavailable, Reason: fmt.Sprintf("%.256s", p.message), Guards: true}
}

// around merges the policies' filters with a rule's own. They see the request
// before the rule edits it. The rule's own settings come last, and so win.
func (p sectionPolicy) around(own []routing.Filter) (out []routing.Filter) {
	if len(p.controls)+len(p.settings) == 0 {
		return own
	}
	for _, s := range p.settings {
		out = append(out, s.filter)
	}
	admission, controls := cutAt(p.controls, func(f routing.Filter) bool {
		return f.Authenticates() || f.Respond != nil
	})
	authentication, responses := cutAt(controls, func(f routing.Filter) bool { return f.Respond != nil })
	early, rest := cutAt(own, func(f routing.Filter) bool { return !precedesAuthentication(f) })
	// Browsers send preflights without credentials, so CORS must come first. An
	// order that the rule has chosen for its own authentication stays.
	i := slices.IndexFunc(rest, func(f routing.Filter) bool { return f.CORS != nil || f.Authenticates() })
	if len(authentication) > 0 && i >= 0 && rest[i].CORS != nil {
		early = append(slices.Clip(early), rest[i])
		rest = slices.Delete(slices.Clone(rest), i, i+1)
	}
	// A response is only for those whom the rule's own access controls admit too.
	checked := 0
	for i, f := range rest {
		if f.Restricts() && f.Respond == nil {
			checked = i + 1
		}
	}
	return slices.Concat(out, admission, early, authentication, rest[:checked], responses, rest[checked:])
}

// precedesAuthentication reports whether a filter neither edits the request nor
// reveals anything that authentication should protect.
func precedesAuthentication(f routing.Filter) bool {
	return f.Sources != nil || f.RateLimit != nil || f.ConnectionLimit != nil || f.ClientCertificate != nil ||
		f.CORS != nil || f.ResponseHeaders != nil || f.IsSetting() || (f.Redirect != nil && f.Redirect.IfPlain)
}

// cutAt splits filters before the first that is selected.
func cutAt(filters []routing.Filter, selects func(routing.Filter) bool) (before, from []routing.Filter) {
	if i := slices.IndexFunc(filters, selects); i >= 0 {
		return filters[:i], filters[i:]
	}
	return filters, nil
}
