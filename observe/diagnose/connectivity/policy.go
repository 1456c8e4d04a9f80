package connectivity

import (
	"context"
	"slices"

	"causeway/observe/diagnose/connectivity/probe"
)

// checkPolicies proves each policy in three rounds: all connections work without
// it, the denied ones stop, and then the allowed ones still work. Each cluster's
// first pod is allowed, and its second denied.
func (r *run) checkPolicies(ctx context.Context, paths []*path) error {
	var trials []*trial
	for _, p := range paths {
		trials = append(trials,
			r.begin(p, PolicyIngress, p.to.name+" admits one remote pod and denies the other"),
			r.begin(p, PolicyEgress, p.from.name+" lets pods reach one remote pod and not the other"))
	}
	for _, t := range trials {
		enforcer := t.path.from
		if t.Check == PolicyIngress {
			enforcer = t.path.to
		}
		if mode := enforcer.status.PolicyMode; !mode.Enforces() {
			t.skip("the policy mode of " + enforcer.name + " is " + mode.String())
		}
	}
	round := func(steps func(t *trial, port uint16)) error {
		for _, t := range trials {
			t.steps = nil
			if t.Check == PolicyIngress {
				steps(t, probe.IngressPort)
			} else {
				steps(t, probe.EgressPort)
			}
		}
		return r.attempt(ctx, trials)
	}
	// with probes between the first or second pod on the side that the rule
	// selects, and both pods on the side that enforces it.
	with := func(kind probe.Kind, selected int) func(*trial, uint16) {
		return func(t *trial, port uint16) {
			for subject := range 2 {
				if t.Check == PolicyIngress {
					r.between(t, kind, selected, subject, port)
				} else {
					r.between(t, kind, subject, selected, port)
				}
			}
		}
	}
	if err := round(func(t *trial, port uint16) { r.allPairs(t, port, probe.TCP) }); err != nil {
		return err
	}
	for _, t := range trials {
		if t.Status == Failed {
			t.Detail, t.Fix = "before the test's policy existed, "+t.Detail, t.expand(otherPolicy)
		}
	}
	if slices.ContainsFunc(trials, func(t *trial) bool { return t.Status == "" }) {
		if err := r.each(ctx, func(ctx context.Context, s *site) error { return s.Probes.Restrict(ctx) }); err != nil {
			return err
		}
	}
	if err := round(with(probe.Denied, 1)); err != nil {
		return err
	}
	if err := round(with(probe.TCP, 0)); err != nil {
		return err
	}
	r.conclude(trials)
	return nil
}
