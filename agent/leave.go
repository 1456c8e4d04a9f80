package agent

import (
	"errors"
	"fmt"
	"net"
	"os"

	"causeway/agent/api"
	"causeway/datapath"
	"causeway/tunnel"
)

// defaultBPFFS is where agents pin what is to outlive them, if their configuration doesn't say otherwise.
const defaultBPFFS = "/sys/fs/bpf/causeway"

// LeaveNode removes the BPF programs, maps, devices and routes that outlive an
// agent. It assumes the default socket and bpffs paths, and fails if an agent is
// running. In chained mode, pod interfaces are left intact. In CNI mode, pods
// lose connectivity.
func LeaveNode() error {
	if conn, err := net.Dial("unix", api.DefaultSocket); err == nil {
		_ = conn.Close()
		return errors.New("an agent is running on this node: stop it first, because it depends on the state to be removed")
	}
	if err := errors.Join(datapath.Remove(defaultBPFFS), tunnel.Remove()); err != nil {
		return fmt.Errorf("remove Causeway's kernel state: %w", err)
	}
	return os.RemoveAll(api.DefaultSocket + svidDirSuffix)
}
