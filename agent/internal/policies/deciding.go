package policies

import (
	"slices"
	"time"

	"causeway/policy"
)

// Deciding returns the policies that decided about a connection at some time:
// those with the deciding rules or, for a default deny, those that isolate the
// pod. denial is 0 for an allowed connection, and names are the DNS names of
// its destination. The result is empty if no policy applied.
func (p *Policies) Deciding(s policy.Flow, denial policy.Denial, names []string, at time.Time) []policy.Ref {
	now := p.applied.Load()
	revisions := now.history.at(at)
	if len(revisions) == 0 {
		revisions = []revision{{policies: now.policies}}
	}
	if !slices.ContainsFunc(revisions, func(r revision) bool { return len(r.policies) > 0 }) {
		return nil
	}
	c := p.cfg.view().resolveFlow(policy.Seen{Flow: s}).Connection
	c.To.Names = names
	if denial == policy.Refused || denial == policy.WouldRefuse {
		c.Said = &policy.Said{TLS: true} // content that no rule allows
	}
	for _, r := range slices.Backward(revisions) {
		policies := r.policies
		if !denial.Audited() {
			policies = policy.Enforced(policies)
		}
		if v := policy.Decide(policies, s.Direction, &c); v.Allowed == (denial == 0) {
			return decidingRefs(v)
		}
		if v, refused := policy.Refuses(policies, &c); refused && denial == policy.Dropped && s.Direction == policy.Ingress {
			return decidingRefs(v)
		}
	}
	return nil
}

func decidingRefs(v policy.Verdict) (refs []policy.Ref) {
	for _, rule := range v.By {
		if !slices.Contains(refs, rule.Policy.Ref) {
			refs = append(refs, rule.Policy.Ref)
		}
	}
	for _, isolating := range v.Isolating {
		refs = append(refs, isolating.Ref)
	}
	return refs
}

// Changed returns when the policies in the kernel last changed. Results of
// Deciding for later times stay valid until it returns another time.
func (p *Policies) Changed() time.Time {
	if h := p.applied.Load().history; len(h) > 0 {
		return h[len(h)-1].from
	}
	return time.Time{}
}
