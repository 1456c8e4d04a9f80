package cli

import (
	"causeway/k8s"
	"causeway/k8s/install"
	"causeway/k8s/remote"
	"causeway/k8s/uiaccess"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// StreamingClient is like Client, but never uses the Kubernetes relay, which
// stores its payload in API objects.
func (e *Env) StreamingClient(cmd *cobra.Command) (*api.Client, error) {
	if e.Context == "" {
		return e.Client(cmd)
	}
	return e.StreamingClientIn(cmd, e.Context)
}

// StreamingClientIn is StreamingClient for the cluster of a kubeconfig context.
func (e *Env) StreamingClientIn(cmd *cobra.Command, context string) (*api.Client, error) {
	if e.ExecInCluster == nil { // in tests, where InCluster is not a relay
		return e.InCluster(cmd, context, "")
	}
	return e.ExecInCluster(cmd, context)
}

// ExecClient returns a client that reaches an agent by pod exec. For users who may
// not exec, it reads flows from the shared UI, which cannot select a node.
func ExecClient(cmd *cobra.Command, name string) (*api.Client, error) {
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	at := placeOf(cmd, name, "")
	at.NoRelay = true
	client, err := RemoteClient(kubeconfig, name, at)
	if err != nil || at.Node != "" {
		return client, err
	}
	rest, err := k8s.RESTConfig(kubeconfig, name, false)
	client.WrapTransport(uiaccess.Fallback{
		REST: rest, Namespace: install.DefaultNamespace, Service: install.UIFlowsProxy, After: remote.ErrExecRequired,
	}.Wrap())
	return client, err
}
