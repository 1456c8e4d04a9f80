package main

import (
	"cmp"
	"context"
	"strings"
	"time"

	"causeway/agent/api"

	"github.com/spf13/cobra"
)

func newPolicyStatusCommand(e *env) *cobra.Command {
	var wait time.Duration
	cmd := query[api.PolicyStatus]{
		use:   "status [--wait [TIME]]",
		short: "List policies and their enforcement status",
		long: `List the cluster's policies and whether every node enforces them, including nodes in
clusters that they are shared with.

Exit codes:
  0  all live nodes enforce all policies
  1  some nodes do not, or a policy is invalid or lacks a key`,
		example: "  clustermesh policy status --context east\n  clustermesh policy status --wait --all-contexts",
		get: func(c *api.Client, ctx context.Context) (api.PolicyStatus, error) {
			return awaitPolicies(ctx, c, time.Now().Add(wait))
		},
		print: printPolicyStatus,
		verdict: func(s api.PolicyStatus) error {
			if len(s.Waiting)+len(s.Problems) > 0 {
				return &exitError{code: exitFailed}
			}
			return nil
		},
	}.command(e)
	cmd.Aliases = []string{"list"}
	cmd.Flags().DurationVar(&wait, "wait", 0, "wait up to this long for all nodes to enforce the policies")
	cmd.Flags().Lookup("wait").NoOptDefVal = "1m"
	// So "--wait 30s" is taken as by "clustermesh status".
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		if len(args) == 1 && cmd.Flags().Changed("wait") {
			return cmd.Flags().Set("wait", args[0])
		}
		return cobra.NoArgs(cmd, args)
	}
	return cmd
}

func awaitPolicies(ctx context.Context, c *api.Client, until time.Time) (api.PolicyStatus, error) {
	for pause := 5 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		s, err := c.PolicyStatus(ctx)
		if err == nil && len(s.Waiting) == 0 || time.Now().After(until) {
			return s, err
		}
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return s, ctx.Err()
		}
	}
}

func printPolicyStatus(p *printer, s api.PolicyStatus) {
	t := newTable("KIND", "NAMESPACE", "NAME", "FROM", "SHARED WITH", "STATUS")
	for _, one := range s.Policies {
		var shared []string
		for _, share := range one.Shared {
			shared = append(shared, share.Cluster+": "+share.State)
		}
		t.add(one.Kind, one.Namespace, one.Name, one.Cluster, strings.Join(shared, ", "), policyState(one))
	}
	if len(s.Policies) > 0 {
		p.table(t)
	}
	for _, one := range s.Policies {
		if one.Warning != "" {
			p.printf("warning: %s: %s\n", printable(one.Ref.String()), printable(one.Warning))
		}
	}
	if len(s.Accepted) > 0 {
		p.printf("shared policies are accepted from %s\n", printable(strings.Join(s.Accepted, ", ")))
	}
	for _, problem := range s.Problems {
		p.printf("problem: %s\n", printable(problem))
	}
	for _, what := range s.Waiting {
		p.printf("waiting: %s\n", printable(what))
	}
	if len(s.Waiting) == 0 {
		what := map[bool]string{true: "no policy"}[len(s.Policies) == 0]
		p.printf("%s: %d of %[2]d nodes have %s\n", printable(s.Cluster), s.Nodes, cmp.Or(what, "all policies"))
	}
}

func policyState(p api.Policy) string {
	switch {
	case p.Offered:
		return "not accepted"
	case p.Refused != "":
		return "partly rejected"
	case p.KeyProblem != "":
		return "key unavailable"
	case p.Audit:
		return "audited"
	case p.BetweenClusters:
		return "enforced between clusters"
	}
	return "enforced"
}
