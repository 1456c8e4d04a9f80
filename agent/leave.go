package agent

import (
	"errors"
	"fmt"
	"net"
	"os"

	"causeway/agent/api"
	"causeway/datapath"
	"causeway/internal/bigtcp"
	"causeway/tunnel"
	"causeway/tunnel/transit"
)

// defaultBPFFS is the default directory for the pinned BPF objects that outlive
// an agent.
const defaultBPFFS = "/sys/fs/bpf/causeway"

const defaultStateDir = "/var/lib/causeway"

// LeaveNode removes the BPF programs, maps, devices and routes that outlive an
// agent, and its copy of the mesh's state, and stops the transit process. It
// assumes the default paths, and fails if an agent is running. In chained mode,
// pod interfaces are left intact. In CNI mode, pods lose connectivity.
func LeaveNode() error {
	if conn, err := net.Dial("unix", api.DefaultSocket); err == nil {
		_ = conn.Close()
		return errors.New(
			"an agent is running on this node: stop it first, because it depends on the state to be removed")
	}
	if err := errors.Join(datapath.Remove(defaultBPFFS), tunnel.Remove(), bigtcp.Remove()); err != nil {
		return fmt.Errorf("remove Causeway's kernel state: %w", err)
	}
	// The transit process exits without its configuration.
	if err := os.RemoveAll(transit.ConfigFile((&Config{StateDir: defaultStateDir}).transitDir())); err != nil {
		return fmt.Errorf("stop the transit process: %w", err)
	}
	if err := os.RemoveAll((&Config{StateDir: defaultStateDir}).lastKnownDir()); err != nil {
		return fmt.Errorf("remove the mesh's last known state: %w", err)
	}
	return os.RemoveAll(api.DefaultSocket + svidDirSuffix)
}
