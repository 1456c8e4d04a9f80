package flowcmd

import (
	"context"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

func NewPolicyCommand(e *cli.Env) *cobra.Command {
	return cli.ParentCommand("policy", "Inspect, test and manage network policies",
		"  clustermesh policy status --wait\n  clustermesh policy explain web/frontend shop/cart:8080",
		newPolicyStatusCommand(e), newPolicyExplainCommand(e), newPolicyDropsCommand(e), newPolicyTryCommand(e),
		newPolicySuggestCommand(e), newPolicyApplyCommand(e), newPolicyDeleteCommand(e), newPolicyAcceptCommand(e),
		newPolicyCACommand(e))
}

// policyFile holds the values of -f and -n.
type policyFile struct{ name, namespace string }

func (f *policyFile) flags(cmd *cobra.Command) {
	cmd.Flags().StringVarP(&f.name, "filename", "f", "", "manifest `FILE`, or - for stdin")
	cmd.Flags().StringVarP(&f.namespace, "namespace", "n", "", "`NAMESPACE` for policies that specify none (default \"default\")")
}

func (f *policyFile) read(e *cli.Env) (api.PolicyFile, error) {
	manifests, err := e.ReadFile(f.name)
	return api.PolicyFile{Manifests: manifests, Namespace: f.namespace}, err
}

func newPolicyApplyCommand(e *cli.Env) *cobra.Command {
	var file policyFile
	var change policyChange
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Apply policies in a cluster without Kubernetes",
		Long: `Apply policies in a cluster without Kubernetes. If any policy is rejected, none is
applied. The command then waits until the cluster's nodes enforce them, and warns if they do
not in time. For an exit code, use "clustermesh policy status".

Supported kinds: NetworkPolicy, ClusterNetworkPolicy, CiliumNetworkPolicy,
CiliumClusterwideNetworkPolicy, CiliumCIDRGroup, Namespace (for its labels), and
Secret and ReferenceGrant (for TLS inspection).`,
		Example: "  clustermesh policy apply -f closed.yaml",
		Args:    cobra.NoArgs,
		RunE: e.WithClient(func(cmd *cobra.Command, c *api.Client, _ []string) error {
			manifests, err := file.read(e)
			if err != nil {
				return err
			}
			results, err := c.ApplyPolicies(cmd.Context(), manifests)
			return change.finish(cmd.Context(), e, c, results, err)
		}),
	}
	file.flags(cmd)
	change.flags(cmd)
	return cmd
}

func newPolicyDeleteCommand(e *cli.Env) *cobra.Command {
	var file policyFile
	var change policyChange
	cmd := &cobra.Command{
		Use:     "delete (-f FILE | [KIND/][NAMESPACE/]NAME)",
		Short:   "Delete policies in a cluster without Kubernetes",
		Example: "  clustermesh policy delete -f closed.yaml\n  clustermesh policy delete shop/closed",
		Args:    cobra.MaximumNArgs(1),
		RunE: e.WithClient(func(cmd *cobra.Command, c *api.Client, args []string) error {
			if (len(args) == 0) == (file.name == "") {
				return cli.UsageError("specify either a policy name or a file")
			}
			if file.name == "" {
				kind, name := path.Split(args[0])
				results, err := c.DeletePolicy(cmd.Context(), path.Join(kind, file.namespace, name))
				return change.finish(cmd.Context(), e, c, results, err)
			}
			manifests, err := file.read(e)
			if err != nil {
				return err
			}
			results, err := c.DeletePolicies(cmd.Context(), manifests)
			return change.finish(cmd.Context(), e, c, results, err)
		}),
	}
	file.flags(cmd)
	change.flags(cmd)
	return cmd
}

// policyChange holds the value of --timeout.
type policyChange struct{ timeout time.Duration }

func (p *policyChange) flags(cmd *cobra.Command) {
	cmd.Flags().DurationVar(&p.timeout, "timeout", time.Minute, "how long to wait for enforcement; 0 does not wait")
}

// finish prints the results of a change, and waits for the nodes: their first policy
// takes seconds, because it loads the BPF programs. A delay is no error, since the
// change is stored.
func (p *policyChange) finish(ctx context.Context, e *cli.Env, c *api.Client, results []api.PolicyResult, err error) error {
	for _, r := range results {
		fmt.Fprintln(e.Out, render.Printable(r.Ref.String()), r.Action)
	}
	if err != nil || p.timeout <= 0 {
		return err
	}
	s, err := awaitPolicies(ctx, c, time.Now().Add(p.timeout), appliedLocally)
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

func newPolicyAcceptCommand(e *cli.Env) *cobra.Command {
	var undo bool
	cmd := &cobra.Command{
		Use:   "accept CLUSTER",
		Short: "Enforce the policies that a peer shares",
		Long: `Enforce the policies that a peer shares with the causeway.io/share annotation.

Anyone who can write such a policy in the peer can then allow or deny traffic for
matching pods here. Local Admin-tier ClusterNetworkPolicies take precedence.`,
		Example: "  clustermesh policy accept east --context west\n  clustermesh policy accept east --undo",
		Args:    cobra.ExactArgs(1),
		RunE: e.WithClient(func(cmd *cobra.Command, c *api.Client, args []string) error {
			if err := c.AcceptPolicies(cmd.Context(), args[0], !undo); err != nil {
				return err
			}
			fmt.Fprintf(e.Out, "policies shared by %s %s\n", args[0], map[bool]string{false: "are now accepted", true: "are no longer accepted"}[undo])
			return nil
		}),
	}
	cmd.Flags().BoolVar(&undo, "undo", false, "stop enforcing the peer's policies")
	return cmd
}
