package flowcmd

import (
	"context"
	"fmt"
	"path"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/manifests"
	"causeway/k8s/manifest"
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

func newPolicyApplyCommand(e *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Apply policies in a cluster without Kubernetes",
		Long: `Apply policies in a cluster without Kubernetes. If any policy is rejected, none is
applied. The command then waits until the cluster's nodes enforce them, and warns if they do
not in time. For an exit code, use "clustermesh policy status".

Supported kinds: NetworkPolicy, ClusterNetworkPolicy, CiliumNetworkPolicy,
CiliumClusterwideNetworkPolicy, CiliumCIDRGroup, Namespace (for its labels), and
Secret and ReferenceGrant (for TLS inspection). Others are skipped.`,
		Example: "  clustermesh policy apply -f closed.yaml",
	}
	addTimeoutFlag(cmd, manifests.NewApply(e, cmd, manifest.Policies))
	return cmd
}

func newPolicyDeleteCommand(e *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:               "delete (-f FILE | [KIND/][NAMESPACE/]NAME)",
		Short:             "Delete policies in a cluster without Kubernetes",
		Example:           "  clustermesh policy delete -f closed.yaml\n  clustermesh policy delete shop/closed",
		ValidArgsFunction: e.CompletePolicies(),
	}

	var change *manifests.Change
	change = manifests.NewDelete(e, cmd, manifest.Policies, func(ctx context.Context, c *api.Client, arg string) ([]manifests.Result, error) {
		kind, name := path.Split(arg)
		return manifests.OfPolicies(c.DeletePolicy(ctx, path.Join(kind, change.Namespace, name)))
	})
	addTimeoutFlag(cmd, change)
	return cmd
}

func addTimeoutFlag(cmd *cobra.Command, change *manifests.Change) {
	cmd.Flags().DurationVar(&change.Timeout, "timeout", change.Timeout, "how long to wait for enforcement; 0 does not wait")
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
