package cli

import (
	"cmp"
	"context"

	"github.com/spf13/cobra"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s"
	"causeway/k8s/install"
	"causeway/k8s/remote"
	"causeway/observe/api"
)

// KubeFlags select a Kubernetes cluster.
type KubeFlags struct {
	Kubeconfig, Context, Namespace string
}

func (k *KubeFlags) Add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&k.Kubeconfig, "kubeconfig", "", KubeconfigUsage)
	cmd.Flags().StringVar(&k.Context, "context", "", "kubeconfig context `NAME` (default: the current context)")
	cmd.Flags().StringVarP(&k.Namespace, "namespace", "n", install.DefaultNamespace, "`NAMESPACE` of Causeway")
}

func (k *KubeFlags) Open() (*install.Cluster, error) {
	rest, err := k8s.RESTConfig(k.Kubeconfig, k.Context, false)
	if err != nil {
		return nil, UsageError("%v", err)
	}
	return install.Open(rest)
}

// ClusterName returns the default name of a new installation's cluster, or "".
// The current context counts only if it names a managed cluster: others are
// often called "default" or the like in every cluster.
func (k *KubeFlags) ClusterName() string {
	all, _ := k8s.Contexts(k.Kubeconfig) // opening the cluster has reported any error
	name, managed := install.ClusterNameOf(cmp.Or(k.Context, k8s.CurrentContext(k.Kubeconfig)), all)
	if k.Context == "" && !managed {
		return ""
	}
	return name
}

// Agent returns a client for one of the installation's agents.
func (k *KubeFlags) Agent() (*api.Client, error) {
	return RemoteClient(k.Kubeconfig, k.Context, remote.Place{Cluster: ContextArg(k.Context), Namespace: k.Namespace})
}

// CAHolder is like Agent, for requests that need the CA key.
func (k *KubeFlags) CAHolder() (*api.Client, error) {
	at := remote.Place{Cluster: ContextArg(k.Context), Namespace: k.Namespace, CAHolder: true}
	return RemoteClient(k.Kubeconfig, k.Context, at)
}

const KubeconfigUsage = "kubeconfig `FILE` (default: $KUBECONFIG or ~/.kube/config)"

// WarnAboutPolicies warns about a cluster's NetworkPolicies, if the user may read them.
func (con *Console) WarnAboutPolicies(ctx context.Context, k KubeFlags) {
	if c, err := k.Open(); err == nil {
		if warning := c.PolicyWarning(ctx); warning != "" {
			con.Warnf("in %s %s", render.Printable(cmp.Or(k.Context, "this cluster")),
				render.Printable(warning))
		}
	}
}
