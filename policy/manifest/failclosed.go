package manifest

import (
	"slices"

	"causeway/policy"
)

// severity classifies errors by how uncertain they leave an object's meaning.
type severity int

const (
	intact severity = iota
	// invalid: there are errors, but no rule can have been missed.
	invalid
	// unreadable: a part was skipped, and it may have contained any rule.
	unreadable
)

// since returns invalid if errors were added after the first n.
func (r *reader) since(n int) severity {
	if len(r.refused) > n {
		return invalid
	}
	return intact
}

// failClosed makes a spec with errors outside of its rules at least as strict
// as its author can have intended. Its subject may be wider than intended, so
// it must not allow anything.
func failClosed(at string, spec policy.Spec, d severity) policy.Spec {
	if d == intact {
		return spec
	}
	spec.Rules = slices.DeleteFunc(spec.Rules, func(r policy.Rule) bool { return r.Action == policy.Allow && !r.Authenticated })
	for i := range spec.Rules {
		// Pass and authentication override other rules that allow, so dropping
		// them would widen the policy.
		rule := &spec.Rules[i]
		rule.Action = policy.Deny
		rule.L7 = nil
		rule.Authenticated = false
	}
	spec.Rules = sparingHost(spec.Rules)
	if d == unreadable {
		name := "the invalid " + at
		spec.Rules = append(spec.Rules, denyAll(name, policy.Ingress), denyAll(name, policy.Egress))
	}
	return spec
}

// sparingHost exempts the pod's own node from rules, so that an error fails no probes.
func sparingHost(rules []policy.Rule) []policy.Rule {
	for i := range rules {
		rules[i].DeniesHost = false
		rules[i].DeniesHostOf = nil
	}
	return rules
}

func denyAll(name string, d policy.Direction) policy.Rule {
	return policy.Rule{Name: name, Direction: d, Action: policy.Deny, Peers: anyPeer}
}
