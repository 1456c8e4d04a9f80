package cli

import (
	"context"

	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// Env holds the commands' dependencies, so that tests can run them in process.
// Its own methods select the agent or cluster that a command queries.
type Env struct {
	Console
	Connect func(socket string) *api.Client
	Testbed testbedSockets
	// Context is the kubeconfig context being queried, through a client from
	// InCluster. If it is empty, commands use an agent's socket.
	Context   string
	InCluster func(cmd *cobra.Command, context, node string) (*api.Client, error)
	// IsCAMissing reports whether a context's CA Secret is known to be missing.
	IsCAMissing func(ctx context.Context, cmd *cobra.Command, context string) bool
	// AdminInCluster is InCluster for AdminClient.
	AdminInCluster func(cmd *cobra.Command, context string) (*api.Client, error)
	// ExecInCluster is InCluster without the relay. See StreamingClient.
	ExecInCluster func(cmd *cobra.Command, context string) (*api.Client, error)
	// CurrentContext returns a kubeconfig's current context, or "". It may be nil.
	CurrentContext      func(kubeconfig string) string
	namedCurrentContext bool
	// AllContexts is set by --all-contexts, so some contexts may lack Causeway.
	AllContexts bool
}
