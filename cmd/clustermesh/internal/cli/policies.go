package cli

import (
	"context"
	"path"
	"time"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/wait"
	"causeway/observe/api"
)

// AwaitPolicies polls until done is true of the status, or until a deadline.
func AwaitPolicies(
	ctx context.Context, c *api.Client, until time.Time, done func(api.PolicyStatus) bool,
) (api.PolicyStatus, error) {
	pauses := wait.NewBackoff(5*time.Millisecond, time.Second)
	for {
		s, err := c.PolicyStatus(ctx)
		if (err == nil && done(s)) || time.Now().After(until) {
			return s, err
		}
		if !wait.Sleep(ctx, pauses.NextBackOff()) {
			return s, ctx.Err()
		}
	}
}

// CompletePolicies completes the name of one of the cluster's own policies.
func (e *Env) CompletePolicies() completion {
	return completeFirst(e, func(ctx context.Context, c *api.Client) (words []cobra.Completion, err error) {
		status, err := c.PolicyStatus(ctx)
		for _, p := range status.Policies {
			if p.Cluster == status.Cluster {
				words = append(words, render.Printable(path.Join(p.Kind, p.Namespace, p.Name)))
			}
		}
		return words, err
	})
}

// CompleteEnds completes the two arguments of "policy explain" with the node's pods, and the
// second one also with the Services.
func (e *Env) CompleteEnds(cmd *cobra.Command, args []string, typed string) ([]cobra.Completion, cobra.ShellCompDirective) {
	if len(args) > 1 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}

	words, directive := completeFirst(e, func(ctx context.Context, c *api.Client) (words []cobra.Completion, err error) {
		endpoints, err := c.Endpoints(ctx)
		for _, endpoint := range endpoints {
			words = append(words, render.Printable(endpoint.ID()))
		}
		if len(args) == 0 || err != nil {
			return words, err
		}

		services, err := c.Services(ctx)
		for _, s := range services {
			words = append(words, "service/"+render.Printable(s.ShownName().String()))
		}
		return words, err
	})(cmd, nil, typed)

	if len(args) == 1 { // A port follows.
		directive |= cobra.ShellCompDirectiveNoSpace
	}
	return words, directive
}
