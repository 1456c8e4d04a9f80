package cli

import (
	"os"

	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// testbedSockets finds the agents of a test-bed.
type testbedSockets interface {
	// SocketOf returns the agent socket of a node (CLUSTER/NODE) in the test-bed
	// in dir.
	SocketOf(dir, node string) (string, error)
	// SocketHere returns the socket of the test-bed node whose network namespace
	// this process is in, or false if there is none.
	SocketHere() (string, bool)
	// Nodes lists the nodes (CLUSTER/NODE) of the test-bed in dir, if it is
	// running.
	Nodes(dir string) []string
}

// AddSocketFlags adds the global flags that select a local or test-bed agent.
func AddSocketFlags(root *cobra.Command, e *Env) {
	flags := root.PersistentFlags()
	flags.String("node", "", "`NODE` to query: a node name with --context, or CLUSTER/NODE in a test-bed")
	flags.String("dir", "", "test-bed state `DIR`, with --node (default: the default test-bed)")
	flags.String("socket", "", "agent socket `PATH` (default $"+api.SocketEnv+", else "+api.DefaultSocket+", else the enclosing test-bed node's)")
	_ = root.RegisterFlagCompletionFunc("node", e.completeNodes)
}

// Client returns a client for the agent that the flags and the environment name.
func (e *Env) Client(cmd *cobra.Command) (*api.Client, error) {
	if e.Context != "" {
		return e.InCluster(cmd, e.Context, "")
	}
	socket, err := e.Socket(cmd)
	if err != nil {
		return nil, err
	}
	return e.Connect(socket), nil
}

// LocalClient returns a client for an agent's socket.
func LocalClient(socket string) *api.Client { return api.NewClient(socket).RequireSupported() }

// Socket returns the agent's socket. The order of precedence is flags, the
// environment, this machine's agent, and the enclosing test-bed node.
func (e *Env) Socket(cmd *cobra.Command) (string, error) {
	node, _ := cmd.Flags().GetString("node")
	dir, _ := cmd.Flags().GetString("dir")
	socket, _ := cmd.Flags().GetString("socket")
	switch {
	case node != "" && socket != "":
		return "", UsageError("--node and --socket are mutually exclusive")
	case socket != "":
		return socket, nil
	case node != "":
		socket, err := e.Testbed.SocketOf(dir, node)
		if err != nil {
			return "", &ExitError{ExitUsage, err}
		}
		return socket, nil
	}
	if socket, found := e.localSocket(); found {
		return socket, nil
	}

	// A status retries, and the agent may just have been started.
	if cmd.Name() == "status" && isWaiting(cmd) {
		return api.DefaultSocket, nil
	}
	return "", e.noAgentError(cmd)
}

// localSocket returns the socket that applies without flags.
func (e *Env) localSocket() (socket string, found bool) {
	if socket := e.Getenv(api.SocketEnv); socket != "" {
		return socket, true
	}
	if _, err := os.Stat(api.DefaultSocket); err == nil {
		return api.DefaultSocket, true
	}
	return e.Testbed.SocketHere()
}
