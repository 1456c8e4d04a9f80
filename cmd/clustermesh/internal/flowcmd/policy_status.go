package flowcmd

import (
	"cmp"
	"context"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func newPolicyStatusCommand(e *cli.Env) *cobra.Command {
	var wait time.Duration
	cmd := cli.Query[api.PolicyStatus]{
		Use:   "status",
		Short: "List policies and their enforcement status",
		Long: `List the cluster's policies and whether every node enforces them, including nodes in
clusters that they are shared with. The policy mode is shown unless it is the default.
A policy is "pending" until every node has reported that it enforces it.

Exit codes:
  0  all live nodes have all policies, and the same mode
  1  some nodes do not, or a policy is invalid or lacks a key`,
		Example: "  clustermesh policy status --context east\n  clustermesh policy status --wait --all-contexts",
		Get: func(c *api.Client, ctx context.Context) (api.PolicyStatus, error) {
			return cli.AwaitPolicies(ctx, c, time.Now().Add(wait), allApplied)
		},
		Print: printPolicyStatus,
		Verdict: func(s api.PolicyStatus) error {
			if len(s.Waiting)+len(s.Problems) > 0 {
				return &cli.ExitError{Code: cli.ExitFailed}
			}
			return nil
		},
	}.Command(e)
	cmd.Aliases = []string{"list"}
	cli.WaitFlag(cmd, &wait, time.Minute, "all nodes enforce the policies")
	return cmd
}

func allApplied(s api.PolicyStatus) bool { return len(s.Waiting) == 0 }

func printPolicyStatus(p *render.Printer, s api.PolicyStatus) {
	t := render.NewTable("KIND", "NAMESPACE", "NAME", "FROM", "SHARED WITH", "STATUS")
	t.Optional("FROM", "SHARED WITH", "KIND")
	for _, one := range s.Policies {
		var shared []string
		for _, share := range one.Shared {
			shared = append(shared, share.Cluster+": "+share.State)
		}
		t.Add(one.Kind, one.Namespace, one.Name, one.Cluster, strings.Join(shared, ", "), policyState(one))
	}
	if len(s.Policies) > 0 {
		p.Table(t)
	}
	if text := s.Mode.Describe(); text != "" {
		p.Printf("policy mode %s\n", render.Printable(text))
	}
	for _, one := range s.Policies {
		if one.Warning != "" {
			p.Printf("warning: %s: %s\n", render.Printable(one.Ref.String()), render.Printable(one.Warning))
		}
	}
	if len(s.Accepted) > 0 {
		p.Printf("shared policies are accepted from %s\n", render.Printable(strings.Join(s.Accepted, ", ")))
	}
	for _, problem := range s.Problems {
		p.Printf("problem: %s\n", render.Printable(problem))
	}
	for _, what := range s.Waiting {
		p.Printf("waiting: %s\n", render.Printable(what))
	}
	if len(s.Waiting) == 0 {
		what := map[bool]string{true: "no policy"}[len(s.Policies) == 0]
		p.Printf("%s: %d of %[2]d nodes have %s\n", render.Printable(s.Cluster), s.Nodes, cmp.Or(what, "all policies"))
	}
}

func policyState(p api.Policy) string {
	switch {
	case p.Offered:
		return "not accepted"
	case p.Ignored:
		return "not enforced"
	case p.Refused != "":
		return "partly rejected"
	case p.KeyProblem != "":
		return "key unavailable"
	case p.Pending:
		return "pending"
	case p.Audit:
		return "audited"
	case p.BetweenClusters:
		return "enforced between clusters"
	}
	return "enforced"
}
