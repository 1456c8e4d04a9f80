package policies

import (
	"context"
	"fmt"
	"net/http"
	"slices"

	"causeway/internal/problem"
	"causeway/k8s/watch"
	"causeway/observe/api"
	"causeway/policy"
	"causeway/policy/inspection"
)

// needKeys passes the inspection rules that apply to this node's pods to the
// key keeper.
func (e *enforcer) needKeys(v view) {
	needs := map[policy.Ref][]*policy.Inspection{}
	var pods []policy.End
	for _, p := range e.state.policies {
		if !p.NeedsKeys() {
			continue
		}
		if pods == nil {
			for ep := range withPrefix(v, v.Endpoints, "") {
				pods = append(pods, v.pod(v.cluster, ep.Labels))
			}
		}
		if rules := inspection.RulesFor(p, pods); rules != nil {
			needs[p.Ref] = rules
		}
	}
	e.cfg.Keys.Need(needs)
}

// markKeysPending marks the keys as pending, because a node has other policies.
func markKeysPending(policies []api.Policy, node string) {
	for i := range policies {
		if one := &policies[i]; one.NeedsKeys && one.AwaitsKey == "" {
			one.AwaitsKey = "node " + node + " does not have the current policies"
		}
	}
}

// keyProblems reports an unreachable source of keys. A policy's own problems are
// left to its status: a tenant's missing Secret must not make nodes unhealthy.
func keyProblems(keys inspection.Status) problem.List {
	if keys.Failure != "" {
		return problem.List{problem.New(problem.Policy, staleKeysMessage+"%s", keys.Failure)}
	}
	return nil
}

const staleKeysMessage = "TLS inspection uses the keys that it has, but cannot get new ones: "

// addKeyStatus adds a node's report about its keys to s.
func addKeyStatus(s *api.PolicyStatus, node string, keys inspection.Status) {
	for i := range s.Policies {
		one := &s.Policies[i]
		if problem := keys.Problems[one.Key()]; problem != "" && one.KeyProblem == "" {
			one.KeyProblem = fmt.Sprintf("%s (on node %s)", problem, node)
			s.Problems = append(s.Problems, fmt.Sprintf("%s: %s", one.Ref, one.KeyProblem))
		}
		if key := keys.Waiting[one.Key()]; key != "" && one.AwaitsKey == "" {
			one.AwaitsKey = fmt.Sprintf("node %s has not received %s", node, key)
			s.Waiting = append(s.Waiting, fmt.Sprintf("%s: %s", one.Ref, one.AwaitsKey))
		}
	}
	if keys.Failure != "" {
		s.Problems = append(s.Problems, "node "+node+": "+staleKeysMessage+keys.Failure)
	}
}

// listWithKeys is now.list with the state of the keys. It reads the nodes' reports
// only if a policy needs keys. ok is false if that has failed.
func (p *Policies) listWithKeys(ctx context.Context, now *snapshot) (all []api.Policy, ok bool) {
	if !slices.ContainsFunc(now.policies, (*policy.Policy).NeedsKeys) {
		return now.list(p.cfg.view()), true
	}
	s, err := p.statusOf(ctx, now)
	return s.Policies, err == nil
}

func keysCondition(p api.Policy) watch.Condition {
	switch {
	case p.KeyProblem != "":
		return watch.Condition{Type: watch.KeysCondition, Reason: "Unavailable", Message: p.KeyProblem, Warn: true}
	case p.AwaitsKey != "":
		return watch.Condition{Type: watch.KeysCondition, Reason: "Pending", Message: p.AwaitsKey}
	}
	return watch.Condition{
		Type: watch.KeysCondition, True: true, Reason: "Available",
		Message: "every node with a selected pod has the keys",
	}
}

func (p *Policies) getCABundle(r *http.Request) (any, error) {
	if p.cfg.Secrets == nil {
		return nil, api.Conflict(
			"in Kubernetes the bundle is the ConfigMap %s, in each namespace with an annotated policy: use kubectl",
			inspection.BundleName)
	}
	root, err := p.cfg.Secrets.Root(r.Context())
	if err != nil {
		return nil, err
	}
	return api.InspectionCA{Bundle: root.Bundle()}, nil
}
