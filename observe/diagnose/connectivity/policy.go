package connectivity

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"causeway/internal/phrase"
	"causeway/internal/wait"
	"causeway/observe/api"
	"causeway/observe/diagnose/connectivity/probe"
)

// PolicyName names the NetworkPolicy that [Probes.Restrict] creates.
const PolicyName = "probe"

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
		enforcer := t.enforcer()
		if mode := enforcer.status.PolicyMode; !mode.Enforces() {
			t.skip("the policy mode of " + enforcer.name + " is " + mode.String())
		}
	}
	prepare := func(steps func(t *trial, port uint16)) {
		for _, t := range trials {
			t.steps = nil
			if t.Check == PolicyIngress {
				steps(t, probe.IngressPort)
			} else {
				steps(t, probe.EgressPort)
			}
		}
	}
	round := func(steps func(t *trial, port uint16)) error {
		prepare(steps)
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
	prepare(with(probe.Denied, 1))
	if err := r.attemptOnceEnforced(ctx, trials); err != nil {
		return err
	}
	if err := round(with(probe.TCP, 0)); err != nil {
		return err
	}
	r.conclude(trials)
	return nil
}

// enforcer returns the cluster whose policy a trial tests.
func (t *trial) enforcer() *site {
	if t.Check == PolicyIngress {
		return t.path.to
	}
	return t.path.from
}

// enforcementTimeouts is how many times RetryTimeout a policy may take to reach all nodes.
const enforcementTimeouts = 4

// attemptOnceEnforced attempts trials that need the run's policy. A connection that succeeds
// before the nodes enforce it is no failure of the policy.
func (r *run) attemptOnceEnforced(ctx context.Context, trials []*trial) error {
	pending, err := r.awaitEnforcement(ctx, trials)
	if err != nil {
		return err
	}

	undecided := slices.DeleteFunc(slices.Clone(trials), func(t *trial) bool { return t.Status != "" })
	if err := r.attempt(ctx, undecided); err != nil {
		return err
	}
	for _, t := range undecided {
		if why := pending[t.enforcer()]; why != "" && t.Status == Failed {
			t.Detail = fmt.Sprintf("%s has not enforced the test's policy within %s: %s",
				t.enforcer().name, enforcementTimeouts*r.RetryTimeout, why)
		}
	}
	return nil
}

// awaitEnforcement returns why the clusters that it gave up on do not enforce the policy. It
// does not wait for a cluster whose trials already pass, because the node that lags may have
// no probe pod.
// It waits for up to four times the timeout of a check.
func (r *run) awaitEnforcement(ctx context.Context, trials []*trial) (pending map[*site]string, err error) {
	for until := time.Now().Add(enforcementTimeouts * r.RetryTimeout); ; {
		pending = map[*site]string{}
		for _, s := range r.sites {
			pending[s] = r.whyNotEnforced(ctx, s)
		}
		waiting := slices.DeleteFunc(slices.Clone(trials), func(t *trial) bool {
			return t.Status != "" || pending[t.enforcer()] == ""
		})
		if err := r.execute(ctx, 0, waiting); err != nil {
			return nil, err
		}

		fails := func(t *trial) bool {
			return slices.ContainsFunc(t.steps, func(s step) bool { return s.result.Error != "" })
		}
		if !slices.ContainsFunc(waiting, fails) || time.Now().After(until) {
			return pending, nil
		}
		if err := wait.SleepErr(ctx, time.Second); err != nil {
			return nil, err
		}
	}
}

// whyNotEnforced returns "" once all nodes of a cluster enforce the run's policy.
func (r *run) whyNotEnforced(ctx context.Context, s *site) string {
	status, err := s.Agent.PolicyStatus(ctx)
	if err != nil {
		return "its policy status cannot be read: " + err.Error()
	}

	// An isolated cluster has another policy until then, which admits everything.
	own := slices.DeleteFunc(slices.Clone(status.Policies), func(p api.Policy) bool { return p.Namespace != r.Namespace })
	switch {
	case len(own) != 1 || own[0].Name != PolicyName:
		return "its agents have not read it"
	case own[0].Pending:
		return cmp.Or(phrase.Some(slices.Concat(status.Problems, status.Waiting), 3), "it is pending")
	}
	return ""
}
