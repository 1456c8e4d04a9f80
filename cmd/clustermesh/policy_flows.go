package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"causeway/agent/api"

	"github.com/spf13/cobra"
)

func newPolicyDropsCommand(e *env) *cobra.Command {
	f := formatTable
	cmd := &cobra.Command{
		Use:     "drops",
		Short:   "Show denied and audited connections from the last hour",
		Example: "  clustermesh policy drops --context east",
		Args:    cobra.NoArgs,
		RunE: e.asking(func(cmd *cobra.Command, c *api.Client, _ []string) error {
			_, err := e.showPolicyFlows(cmd, c, f, (*api.Client).PolicyDrops, "nothing was denied in the last hour")
			return err
		}),
	}
	e.outputFlag(cmd, &f)
	return cmd
}

func newPolicyTryCommand(e *env) *cobra.Command {
	f, file := formatTable, policyFile{}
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
		RunE: e.asking(func(cmd *cobra.Command, c *api.Client, _ []string) error {
			manifests, err := file.read(e)
			if err != nil {
				return err
			}
			try := func(c *api.Client, ctx context.Context) ([]api.PolicyFlow, error) {
				return c.TryPolicies(ctx, manifests)
			}
			if _, err := try(c, cmd.Context()); err != nil { // A refusal is said once, and not by each node.
				return err
			}
			all, err := e.showPolicyFlows(cmd, c, f, try, "no connection from the last hour would be affected")
			if err == nil && slices.ContainsFunc(all, func(f api.PolicyFlow) bool { return f.Effect == api.EffectCut }) {
				return &exitError{code: exitFailed}
			}
			return err
		}),
	}
	file.flags(cmd)
	e.outputFlag(cmd, &f)
	return cmd
}

// showPolicyFlows prints what all nodes say, or else a sentence.
func (e *env) showPolicyFlows(cmd *cobra.Command, c *api.Client, f format, ask func(*api.Client, context.Context) ([]api.PolicyFlow, error), none string) ([]api.PolicyFlow, error) {
	all := []api.PolicyFlow{}
	var mu sync.Mutex
	failed, err := e.onEachNode(cmd, c, func(ctx context.Context, _ string, c *api.Client) error {
		flows, err := ask(c, ctx)
		mu.Lock()
		defer mu.Unlock()
		all = append(all, flows...)
		return err
	})
	switch {
	case err != nil:
	case f != formatTable:
		err = encode(e.out, f, all, false)
	case len(all) == 0:
		fmt.Fprintln(e.out, none)
	default:
		printPolicyFlows(e.printer(), all)
	}
	return all, cmp.Or(err, e.sayFailed(failed))
}

// printPolicyFlows has a table for each reason, which is too long for a column.
func printPolicyFlows(p *printer, all []api.PolicyFlow) {
	reason := func(f api.PolicyFlow) string { return fmt.Sprintf("%s at %s: %s", f.Effect, f.Direction, f.Why) }
	slices.SortFunc(all, func(a, b api.PolicyFlow) int {
		return cmp.Or(strings.Compare(reason(a), reason(b)), strings.Compare(a.From, b.From), strings.Compare(a.To, b.To))
	})
	for len(all) > 0 {
		t, why := newTable("FROM", "TO", "PORT", "COUNT", "LAST"), reason(all[0])
		for ; len(all) > 0 && reason(all[0]) == why; all = all[1:] {
			t.add(all[0].From, all[0].To, fmt.Sprintf("%d/%s", all[0].Port, all[0].Protocol), all[0].Count, p.age(all[0].Last)+" ago")
		}
		p.printf("%s\n", printable(why))
		if p.table(t); len(all) > 0 {
			p.printf("\n")
		}
	}
}
