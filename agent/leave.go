package agent

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"causeway/agent/internal/cgroups"
	"causeway/agent/internal/dnsfeed"
	"causeway/agent/internal/proxy"
	"causeway/agent/internal/workloads"
	"causeway/datapath"
	"causeway/datapath/bigtcp"
	"causeway/k8s/cni"
	"causeway/observe/api"
	"causeway/tunnel/host"
	"causeway/tunnel/transit"
)

// defaultBPFFS is the default directory for the pinned BPF objects that outlive
// an agent.
const defaultBPFFS = "/sys/fs/bpf/causeway"

const defaultStateDir = "/var/lib/causeway"

// companionCgroup has the cgroups that "clustermesh install" configures for companions.
const companionCgroup = cgroups.Mount + "/causeway"

// LeaveNode removes the BPF programs, maps, devices and routes that outlive an
// agent, and its copy of the mesh's state, and stops its companion processes. It
// assumes the default paths, and fails if an agent is running. In chained mode,
// pod interfaces are left intact. In CNI mode, pods lose connectivity.
func LeaveNode() error {
	if IsRunning() {
		return errors.New(
			"an agent is running on this node: stop it first, because it depends on the state to be removed")
	}
	if err := removeHostDNS(context.Background(), filepath.Join(defaultStateDir, hostDNSName)); err != nil {
		return err
	}
	if err := cni.RemoveNetworks(); err != nil {
		return fmt.Errorf("remove the containers' networks: %w", err)
	}
	if err := host.RemoveHostGuard(api.DefaultSocket + forwardingSuffix); err != nil {
		return fmt.Errorf("restore the host's forwarding settings: %w", err)
	}
	// Routes and rules go first. Without the programs, they would keep the
	// addresses of L7 Services from kube-proxy.
	if err := errors.Join(host.Remove(), datapath.Remove(defaultBPFFS), bigtcp.Remove()); err != nil {
		return fmt.Errorf("remove Causeway's kernel state: %w", err)
	}
	// The transit process exits without its configuration.
	if err := os.RemoveAll(transit.ConfigFile((&Config{StateDir: defaultStateDir}).transitDir())); err != nil {
		return fmt.Errorf("stop the transit process: %w", err)
	}
	if err := StopPublicServers(); err != nil {
		return err
	}
	if err := os.RemoveAll((&Config{StateDir: defaultStateDir}).lastKnownDir()); err != nil {
		return fmt.Errorf("remove the mesh's last known state: %w", err)
	}
	if err := stopCompanions(companionCgroup, "proxy", "wireguard", "transit", hostDNSName); err != nil {
		return fmt.Errorf("stop the proxies and tunnel processes: %w", err)
	}
	// On a host with cgroup v1, the proxies have no cgroups of their own.
	defaults := &Config{StateDir: defaultStateDir}
	for _, dir := range []string{defaults.proxyDir(), defaults.gatewayDir()} {
		proxy.Config{Dir: dir}.Kill(context.Background())
	}
	if err := RemoveSVIDs(); err != nil {
		return err
	}
	// The socket, its marker, and the directory of volumes.
	names, err := filepath.Glob(api.DefaultSocket + "*")
	// A later installation must begin in standby.
	handover := &handoverPart{cfg: *defaults}
	reached := filepath.Join(defaultStateDir, reachedFile)
	for _, name := range append(names, handover.stateFile(), handover.meshFile(), reached) {
		err = errors.Join(err, os.RemoveAll(name))
	}
	return err
}

// RemoveSVIDs deletes the pods' keys from their volumes and from the node. It is
// the part of [LeaveNode] that also applies if running pods still need the datapath.
func RemoveSVIDs() error {
	err := errors.Join(workloads.RemoveVolumes(api.DefaultSocket+volumesDirSuffix),
		os.RemoveAll(api.DefaultSocket+svidDirSuffix))
	if err != nil {
		return fmt.Errorf("remove the pods' SVIDs: %w", err)
	}
	return nil
}

// StopPublicServers stops the gateway proxy, the global DNS server and ARP and NDP
// for load balancer IPs, which would continue until a reboot. Like [RemoveSVIDs], it
// also applies if running pods still need the datapath.
func StopPublicServers() error {
	dnsfeed.StopServer(context.Background(), (&Config{StateDir: defaultStateDir}).dnsDir())
	if err := stopCompanions(companionCgroup, "proxy"+gatewayCgroupSuffix, "dns"); err != nil {
		return fmt.Errorf("stop the gateway proxy and the DNS server: %w", err)
	}
	if err := datapath.WithdrawAnnouncements(defaultBPFFS); err != nil {
		return fmt.Errorf("stop announcing load balancer IPs: %w", err)
	}
	return nil
}

// IsRunning reports whether an agent listens on the default socket.
func IsRunning() bool {
	conn, err := net.Dial("unix", api.DefaultSocket)
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}

// HasRun reports whether an agent with the default paths has ever started on this node.
func HasRun() bool {
	_, err := os.Stat(filepath.Join(defaultStateDir, "incarnation"))
	return !errors.Is(err, fs.ErrNotExist)
}

// stopCompanions kills the processes in the companions' cgroups, and removes those.
func stopCompanions(parent string, names ...string) error {
	const attempts, interval = 100, 50 * time.Millisecond
	parent = cgroups.InV2(cgroups.Mount, parent)
	for _, name := range names {
		dir := filepath.Join(parent, name)
		if _, err := os.Stat(dir); errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err := os.WriteFile(filepath.Join(dir, "cgroup.kill"), []byte("1"), 0); err != nil {
			return err
		}
		err := os.Remove(dir)
		for i := 0; errors.Is(err, syscall.EBUSY) && i < attempts; i++ {
			time.Sleep(interval)
			err = os.Remove(dir)
		}
		if err != nil {
			return err
		}
	}
	_ = os.Remove(parent) // It may be missing, or have other children.
	return nil
}
