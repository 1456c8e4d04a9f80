package cli

import (
	"fmt"
	"os"
	"strings"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// currentContextKey is the annotation that [DefaultToCurrentContext] sets.
const currentContextKey = "current-context"

// hostAgentConfig exists on a host that has an agent, even while that is stopped.
const hostAgentConfig = "/etc/causeway/agent.yaml"

// DefaultToCurrentContext lets a command use the kubeconfig's current context on a
// machine without an agent. It is for commands that are harmless in the wrong
// cluster: the others require a context by name.
func DefaultToCurrentContext(cmd *cobra.Command) { annotate(cmd, currentContextKey, "true") }

// currentContext returns the kubeconfig's current context, or "".
func (e *Env) currentContext(cmd *cobra.Command) string {
	if e.CurrentContext == nil {
		return ""
	}
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	return e.CurrentContext(kubeconfig)
}

// UseCurrentContext returns the kubeconfig's current context, or "". It names the
// context on stderr, once.
func (e *Env) UseCurrentContext(cmd *cobra.Command) string {
	name := e.currentContext(cmd)
	if name != "" && !e.namedCurrentContext {
		fmt.Fprintf(e.Err, "using the current context, %s\n", render.Printable(name))
		e.namedCurrentContext = true
	}
	return name
}

// lacksAgent reports whether neither the command line nor the machine has an
// agent's socket.
func (e *Env) lacksAgent(cmd *cobra.Command) bool {
	node, _ := cmd.Flags().GetString("node")
	dir, _ := cmd.Flags().GetString("dir")
	socket, _ := cmd.Flags().GetString("socket")
	if dir != "" || socket != "" || strings.Contains(node, "/") {
		return false
	}
	if _, found := e.localSocket(); found {
		return false
	}

	// Another cluster's health must not hide that this host's agent is down.
	_, err := os.Stat(hostAgentConfig)
	return err != nil && !isSocket(api.DefaultAdminSocket)
}

// noAgentError explains how to select an agent.
func (e *Env) noAgentError(cmd *cobra.Command) error {
	if name := e.currentContext(cmd); name != "" && e.lacksAgent(cmd) {
		return UsageError("no agent is running on this machine, and a change requires the cluster's name: "+
			"add --context %s for the current context", name)
	}
	return UsageError("no agent is running on this machine: select a Kubernetes cluster with --context NAME, " +
		"a socket with --socket PATH, or a test-bed node with --node CLUSTER/NODE")
}

// RejectAmbiguousContext wraps the RunE of a command that has [KubeFlags], and so defaults to
// the current context. If $CAUSEWAY_CONTEXT names another, the user may mean either cluster.
func (e *Env) RejectAmbiguousContext(inner func(*cobra.Command, []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		named := e.Getenv(ContextEnv)
		given, _ := cmd.Flags().GetString("context")
		if named == "" || given != "" || named == e.currentContext(cmd) {
			return inner(cmd, args)
		}

		return UsageError("$%s is %s, which is not the kubeconfig's current context: "+
			"select the cluster for %s with --context", ContextEnv, render.Printable(named), cmd.Name())
	}
}
