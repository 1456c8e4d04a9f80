package cli

import (
	"cmp"
	"os"
	"path/filepath"

	"causeway/observe/api"

	"github.com/spf13/cobra"
)

// AdminClient is like Client, for commands that need the CA key. It connects to
// the CA holder if nodes have their own credentials, and otherwise to an agent.
func (e *Env) AdminClient(cmd *cobra.Command) (*api.Client, error) {
	if e.Context != "" {
		if e.AdminInCluster == nil { // in tests
			return e.Client(cmd)
		}
		return e.AdminInCluster(cmd, e.Context)
	}
	node, _ := cmd.Flags().GetString("node")
	named, _ := cmd.Flags().GetString("socket")
	if named != "" {
		return e.Client(cmd)
	}
	// Another agent's socket in the environment may belong to another cluster.
	if node == "" && cmp.Or(e.Getenv(api.SocketEnv), api.DefaultSocket) == api.DefaultSocket && isSocket(api.DefaultAdminSocket) {
		return e.Connect(api.DefaultAdminSocket), nil
	}
	socket, err := e.Socket(cmd)
	if err != nil {
		return nil, err
	}
	// A test-bed has DIR/CLUSTER/NODE/agent.sock and DIR/CLUSTER/kvstore/admin.sock.
	if admin := filepath.Join(socket, "../../kvstore/admin.sock"); socket != api.DefaultSocket && isSocket(admin) {
		socket = admin
	}
	return e.Connect(socket), nil
}

func isSocket(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().Type() == os.ModeSocket
}

// ClusterAdminClient is ClusterClient for AdminClient.
func ClusterAdminClient(cmd *cobra.Command, name string) (*api.Client, error) {
	kubeconfig, _ := cmd.Flags().GetString("kubeconfig")
	at := placeOf(cmd, name, "")
	at.CAHolder = true
	return RemoteClient(kubeconfig, name, at)
}
