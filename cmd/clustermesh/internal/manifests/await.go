package manifests

import (
	"context"
	"slices"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/wait"
	"causeway/k8s/manifest"
	"causeway/lb/routing"
	"causeway/observe/api"
)

// This file waits for the effects of a change.

// translationWait is how long the routes may take to find the Services that were applied after them.
const translationWait = 2 * time.Second

// refreshProblems drops the gateway objects' problems that the new Services have solved.
func refreshProblems(ctx context.Context, client *api.Client, results []Result) {
	hasProblems := func(r Result) bool { return r.part == manifest.Gateways && len(r.Warnings) > 0 }
	isNewService := func(r Result) bool { return r.part == manifest.Services && r.Action != "unchanged" }
	if !slices.ContainsFunc(results, isNewService) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, translationWait)
	defer cancel()

	pauses := wait.NewBackoff(20*time.Millisecond, translationWait/4)
	for slices.ContainsFunc(results, hasProblems) && wait.Sleep(ctx, pauses.NextBackOff()) {
		list, err := client.Gateways(ctx)
		if err != nil || list.Incomplete != "" {
			return
		}

		problems := map[routing.ID][]string{}
		for _, o := range list.Problems {
			problems[routing.ID(o.ObjectRef)] = o.Problems
		}
		for i, r := range results {
			if hasProblems(r) && r.Kind != manifest.KindSecret { // A certificate's warning is no status.
				results[i].Warnings = problems[r.ID]
			}
		}
	}
}

// awaitEnforcement waits for the nodes: their first policy takes seconds, because it loads the BPF
// programs. A delay is no error, since the change is stored.
func awaitEnforcement(ctx context.Context, e *cli.Env, client *api.Client, timeout time.Duration) error {
	if timeout <= 0 {
		return nil
	}

	s, err := cli.AwaitPolicies(ctx, client, time.Now().Add(timeout), appliedLocally)
	why := s.Waiting
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		why = []string{err.Error()}
	case slices.ContainsFunc(s.Policies, func(p api.Policy) bool { return p.Pending }):
		why = append(why, s.Problems...)
	case len(why) == 0:
		return nil
	}

	e.Warnf("the change may not be enforced yet: %s; run clustermesh policy status --wait",
		render.Printable(strings.Join(why, "; ")))
	return nil
}

// appliedLocally reports whether only the peers that get shared policies are left, each of
// which adds a line to Waiting.
func appliedLocally(s api.PolicyStatus) bool {
	waiting := len(s.Waiting)
	for _, p := range s.Policies {
		for _, share := range p.Shared {
			if share.State == api.SharePending {
				waiting--
			}
		}
	}
	return waiting <= 0
}
