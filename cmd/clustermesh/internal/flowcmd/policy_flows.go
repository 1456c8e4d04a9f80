package flowcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/manifests"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/manifest"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func newPolicyDropsCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	cmd := &cobra.Command{
		Use:     "drops",
		Short:   "Show denied and audited connections from the last hour",
		Example: "  clustermesh policy drops --context east",
		Args:    cobra.NoArgs,
		RunE: e.WithClient(func(cmd *cobra.Command, c *api.Client, _ []string) error {
			_, err := showPolicyFlows(e, cmd, c, f, (*api.Client).PolicyDrops, "nothing was denied in the last hour")
			return err
		}),
	}
	e.OutputFlag(cmd, &f)
	return cmd
}

func newPolicyTryCommand(e *cli.Env) *cobra.Command {
	f := render.FormatTable
	files := manifests.Files{Parts: manifest.Policies}
	cmd := &cobra.Command{
		Use:   "try -f FILE",
		Short: "Preview the effect of policies on recent connections",
		Long: `Show which connections the policies in FILE would newly deny or allow, without applying
them. Covers TCP and UDP connections that are open or started in the last hour.
"narrowed" means that the result would depend on FQDN or L7 rules. All nodes are queried
unless --node selects one.

Exit codes:
  0  no connection would be denied
  1  a connection would be denied, the file is invalid, or a node is unreachable`,
		Example: "  clustermesh policy try -f closed.yaml -n shop --context east",
		Args:    cobra.NoArgs,
		RunE: e.WithClient(func(cmd *cobra.Command, c *api.Client, _ []string) error {
			set, err := files.Read(cmd.Context(), e)
			if err != nil {
				return err
			}

			// No node needs a Secret for this, and a query through Kubernetes would be stored.
			body := set.Request(manifest.Policies, func(o *manifest.Object) bool { return o.Kind != manifest.KindSecret })
			try := func(c *api.Client, ctx context.Context) ([]api.PolicyFlow, error) {
				return c.TryPolicies(ctx, api.PolicyFile{Manifests: body})
			}
			if _, err := try(c, cmd.Context()); err != nil { // Report a rejection once, not per node.
				return err
			}
			all, err := showPolicyFlows(e, cmd, c, f, try, "no connection from the last hour would be affected")
			if err == nil && slices.ContainsFunc(all, func(f api.PolicyFlow) bool { return f.Effect == api.EffectCut }) {
				return &cli.ExitError{Code: cli.ExitFailed}
			}
			return err
		}),
	}
	files.AddFlags(cmd)
	e.OutputFlag(cmd, &f)
	return cmd
}

// showPolicyFlows prints the flows of all nodes, or a message if there are none.
func showPolicyFlows(e *cli.Env, cmd *cobra.Command, c *api.Client, f render.Format, ask func(*api.Client, context.Context) ([]api.PolicyFlow, error), none string) ([]api.PolicyFlow, error) {
	all := []api.PolicyFlow{}
	var mu sync.Mutex
	failed, err := e.OnEachNode(cmd, c, func(ctx context.Context, _ string, c *api.Client) error {
		flows, err := ask(c, ctx)
		mu.Lock()
		defer mu.Unlock()
		all = append(all, flows...)
		return err
	})
	switch {
	case err != nil:
	case f != render.FormatTable:
		err = render.Encode(e.Out, f, all, false)
	case len(all) == 0:
		fmt.Fprintln(e.Out, none)
	default:
		PrintPolicyFlows(e.Printer(), all)
	}
	return all, cmp.Or(err, e.ReportFailures(failed))
}

// PrintPolicyFlows prints one table per reason, because reasons are too long for
// a column.
func PrintPolicyFlows(p *render.Printer, all []api.PolicyFlow) {
	reason := func(f api.PolicyFlow) string { return fmt.Sprintf("%s at %s: %s", f.Effect, f.Direction, f.Why) }
	slices.SortFunc(all, func(a, b api.PolicyFlow) int {
		return cmp.Or(strings.Compare(reason(a), reason(b)), strings.Compare(a.From, b.From), strings.Compare(a.To, b.To))
	})
	for len(all) > 0 {
		t := render.NewTable("FROM", "TO", "PORT", "COUNT", "LAST")
		why := reason(all[0])
		t.Optional("LAST")
		for ; len(all) > 0 && reason(all[0]) == why; all = all[1:] {
			t.Add(all[0].From, all[0].To, fmt.Sprintf("%d/%s", all[0].Port, all[0].Protocol), all[0].Count, p.Age(all[0].Last)+" ago")
		}
		p.Printf("%s\n", render.Printable(why))
		p.Table(t)
		if len(all) > 0 {
			p.Printf("\n")
		}
	}
}
