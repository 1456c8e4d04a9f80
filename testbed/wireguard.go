package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"causeway/identity"
	"causeway/observe/api"
	"causeway/testbed/internal/plan"

	"golang.org/x/sys/unix"
)

// wireGuardDir holds one socket per userspace WireGuard device. All network
// namespaces share it.
const wireGuardDir = "/var/run/wireguard"

// wireGuardName is the name of a node's WireGuard devices without the slot number,
// at most 14 bytes: cluster and node as hexadecimal numbers.
func (l layout) wireGuardName(c identity.ClusterID, n int) string {
	return fmt.Sprintf("%s-%02x%02xw", l.id, int(c), n)
}

var wireGuardSocket = regexp.MustCompile(`^[0-9a-f]{4}w[0-9]\.sock$`)

// wireGuardSockets returns the sockets of the bed's devices.
func (t teardown) wireGuardSockets() ([]string, error) {
	entries, err := os.ReadDir(wireGuardDir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	var sockets []string
	for _, e := range entries {
		if rest, ok := strings.CutPrefix(e.Name(), t.id+"-"); ok && wireGuardSocket.MatchString(rest) {
			sockets = append(sockets, filepath.Join(wireGuardDir, e.Name()))
		}
	}
	return sockets, err
}

// removeWireGuardSockets removes the sockets of killed processes.
func (t teardown) removeWireGuardSockets() error {
	sockets, err := t.wireGuardSockets()
	errs := []error{err}
	for _, s := range sockets {
		if err := os.Remove(s); err != nil && !errors.Is(err, fs.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// wireGuardProcesses returns a node's userspace WireGuard processes, if any.
func (s *State) wireGuardProcesses(cluster, node string) ([]*Process, error) {
	return processesIn(s.cgroup(plan.CgroupWireGuard(cluster, node)))
}

// processesIn returns the processes of a cgroup; none if it is not there.
func processesIn(cgroup string) ([]*Process, error) {
	b, err := os.ReadFile(filepath.Join(cgroup, "cgroup.procs"))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	var ps []*Process
	for field := range strings.FieldsSeq(string(b)) {
		pid, err := strconv.Atoi(field)
		if err != nil {
			return nil, fmt.Errorf("a process of the cgroup %s: %w", cgroup, err)
		}
		if p, err := processOf(pid); err == nil && p.alive() {
			ps = append(ps, p)
		}
	}
	return ps, nil
}

// killWireGuard kills a node's WireGuard processes, which its agent restarts.
func killWireGuard(ctx context.Context, s *State, v Victim) error {
	if _, err := s.node(v.Cluster, v.Node); err != nil {
		return err
	}
	ps, err := s.wireGuardProcesses(v.Cluster, v.Node)
	if err != nil {
		return err
	}
	if len(ps) == 0 {
		return fmt.Errorf("node %s/%s has no WireGuard process: encryption is off, or it uses kernel WireGuard", v.Cluster, v.Node)
	}
	return killAll(ctx, v, ps)
}

// killAll kills processes by PID rather than by cgroup, and waits for them to exit.
func killAll(ctx context.Context, v Victim, ps []*Process) error {
	for _, p := range ps {
		if err := p.signal(unix.SIGKILL); err != nil {
			return err
		}
	}
	for _, p := range ps {
		if !p.waitGone(ctx) {
			return fmt.Errorf("process %d of %v is still running after SIGKILL: %w", p.PID, v, ctx.Err())
		}
	}
	return nil
}

// encryptionOf returns a cluster's mode.
func (o *Options) encryptionOf(cluster string) identity.Encryption {
	if mode, ok := o.EncryptionOf[cluster]; ok {
		return mode
	}
	if o.Encryption == "" && (o.NetworkFor(cluster).Chained() || o.Routing == api.RoutingHybrid) {
		return identity.EncryptInterCluster // traffic within the cluster does not take the tunnel
	}
	if o.Encryption == "" {
		return identity.EncryptAll
	}
	return o.Encryption
}

func (o *Options) validateEncryption() error {
	for _, cluster := range slices.Sorted(maps.Keys(o.EncryptionOf)) {
		if !slices.Contains(o.Clusters, cluster) {
			return fmt.Errorf("encryption set for unknown cluster %q: the clusters are %s", cluster, strings.Join(o.Clusters, ", "))
		}
	}
	for _, cluster := range o.Clusters {
		if _, err := identity.ParseEncryption(string(o.encryptionOf(cluster))); err != nil {
			return err
		}
	}
	return nil
}
