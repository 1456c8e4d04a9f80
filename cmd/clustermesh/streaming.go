package main

import (
	"causeway/agent/api"

	"github.com/spf13/cobra"
)

// streamingClient is like client, but never uses the Kubernetes relay, which
// stores what it carries in API objects. With --context it needs pods/exec.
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

// execClient returns a client that reaches an agent by pod exec only.
func execClient(cmd *cobra.Command, name string) (*api.Client, error) {
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	at := placeOf(cmd, name, "")
	at.NoRelay = true
	return reach(kubeconfig, name, at)
}
