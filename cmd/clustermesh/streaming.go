package main

import (
	"causeway/agent/api"
	"causeway/k8s"
	"causeway/k8s/install"
	"causeway/k8s/remote"
	"causeway/ui/uiaccess"

	"github.com/spf13/cobra"
)

// streamingClient is like client, but never uses the Kubernetes relay, which
// stores what it carries in API objects.
func (e *env) streamingClient(cmd *cobra.Command) (*api.Client, error) {
	if e.context == "" {
		return e.client(cmd)
	}
	return e.streamingClientIn(cmd, e.context)
}

// streamingClientIn is streamingClient for the cluster of a kubeconfig context.
func (e *env) streamingClientIn(cmd *cobra.Command, context string) (*api.Client, error) {
	if e.execInCluster == nil { // in tests, whose inCluster is no relay
		return e.inCluster(cmd, context, "")
	}
	return e.execInCluster(cmd, context)
}

// execClient returns a client that reaches an agent by pod exec. For users who may
// not exec, it reads flows from the shared UI, which cannot select a node.
func execClient(cmd *cobra.Command, name string) (*api.Client, error) {
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	at := placeOf(cmd, name, "")
	at.NoRelay = true
	client, err := reach(kubeconfig, name, at)
	if err != nil || at.Node != "" {
		return client, err
	}
	rest, err := k8s.RESTConfig(kubeconfig, name, false)
	client.WrapTransport(uiaccess.Fallback{
		REST: rest, Namespace: install.DefaultNamespace, Service: install.UIFlowsProxy, After: remote.ErrExecRequired,
	}.Wrap())
	return client, err
}
