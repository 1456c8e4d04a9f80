package servicecmd

import (
	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/cmd/clustermesh/internal/manifests"
	"causeway/k8s/manifest"
)

// NewApplyCommand returns "apply", which takes all kinds.
func NewApplyCommand(e *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "apply -f FILE",
		Short: "Apply an application's manifests in a cluster without Kubernetes",
		Long: `Apply the Services, policies, Gateways and routes of an application's files in a cluster
without Kubernetes. Everything is checked first, and if any object is rejected, none is applied.
A warning names the kinds that are skipped, such as Deployments. A directory is read with all
below it.

Policies and routes are applied before the Services that they protect. The command then waits
up to a minute until the cluster's nodes enforce the policies.

The help of "service apply", "policy apply" and "gateway apply" lists the kinds.
See docs/use/cli.md#manifests for the rules and limits.`,
		Example: `  clustermesh apply -f manifests/ -n shop --dry-run
  clustermesh apply -f deny.yaml -f shop.yaml --node east/node1
  helm template shop ./chart | clustermesh apply -f - -o json`,
	}
	manifests.NewApply(e, cmd, manifest.All)
	return cmd
}

// NewDeleteCommand returns "delete", which takes all kinds.
func NewDeleteCommand(e *cli.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "delete -f FILE",
		Short: "Delete an application's objects in a cluster without Kubernetes",
		Long: `Delete what "clustermesh apply" has stored for the same files. A warning names each object that
does not exist, and it is an error if none does. Deleting a Namespace removes only its labels and annotations.`,
		Example: "  clustermesh delete -f manifests/ -n shop",
	}
	manifests.NewDelete(e, cmd, manifest.All, nil)
	return cmd
}
