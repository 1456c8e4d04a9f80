package testbed

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

// errNoKubernetes reports that the bed was started without Kubernetes.
var errNoKubernetes = errors.New("this test-bed has no Kubernetes: start one with clustermesh testbed up --kubernetes")

// revisionBump is added to the revision of a restored etcd. Clients that are ahead
// of the snapshot then find their revision compacted, and list again.
const revisionBump = 1_000_000_000

// killPart kills a control plane component.
func (sv *supervisor) killPart(ctx context.Context, s *State, c *ClusterState, v Victim) error {
	if c.Kubernetes == nil {
		return errNoKubernetes
	}
	if v.Kind == kindController && !c.Kubernetes.hasController() {
		return errNoController
	}
	return sv.killProcess(ctx, s.cgroup(cgroupPart(c.Name, v.Kind)), c.Kubernetes.Processes[v.Kind], v)
}

// restartPart restarts a component and, for the API server, its dependencies.
func (cr *controlPlaneRunner) restartPart(
	ctx context.Context, s *State, c *ClusterState, v Victim, begun func(time.Time),
) error {
	switch {
	case c.Kubernetes == nil:
		return errNoKubernetes
	case v.Kind == kindController && !c.Kubernetes.hasController():
		return errNoController
	case c.KVStore.Down:
		return fmt.Errorf("the host of %v is down; start it with: clustermesh testbed start cluster %s", v, c.Name)
	case c.Kubernetes.Processes[v.Kind].alive():
		return fmt.Errorf("%v runs already", v)
	}
	if v.Kind == kindAPIServer {
		if err := cr.startParts(ctx, s, c, partEtcd); err != nil {
			return err
		}
	}
	begun(time.Now())
	return cr.startParts(ctx, s, c, v.Kind)
}

// restartKubernetes starts a cluster's stopped control plane components, if any.
func (cr *controlPlaneRunner) restartKubernetes(ctx context.Context, s *State, c *ClusterState) error {
	if c.Kubernetes == nil {
		return nil
	}
	if !c.Kubernetes.Processes[partForward].alive() {
		if err := cr.startForward(ctx, s, c); err != nil {
			return err
		}
	}
	if err := cr.startControlPlane(ctx, s, c); err != nil || !c.Kubernetes.hasController() {
		return err
	}
	return cr.startParts(ctx, s, c, partController)
}

// stopped returns the control plane components that are not running.
func (k *KubernetesState) stopped() (parts []string) {
	if k == nil {
		return nil
	}
	for _, part := range append(slices.Clone(k.parts()), partForward) {
		if !k.Processes[part].alive() {
			parts = append(parts, part)
		}
	}
	return parts
}

// storeCgroups returns the cgroups of all processes on a cluster's etcd machine.
func (s *State) storeCgroups(c *ClusterState) []string {
	cgroups := []string{s.cgroup(plan.CgroupKVStore(c.Name))}
	if c.Kubernetes != nil {
		for _, part := range c.Kubernetes.parts() {
			cgroups = append(cgroups, s.cgroup(cgroupPart(c.Name, part)))
		}
	}
	return cgroups
}

// SnapshotKubernetes saves a snapshot of a cluster's Kubernetes etcd to file.
func (b *Bed) SnapshotKubernetes(ctx context.Context, cluster, file string) error {
	file, err := filepath.Abs(file)
	if err != nil {
		return err
	}
	return b.store.within(ctx, func(s *State) error {
		c, err := s.kubernetesCluster(cluster)
		if err != nil {
			return err
		}
		if !c.Kubernetes.Processes[partEtcd].alive() {
			return fmt.Errorf("the Kubernetes etcd of cluster %s is not running; start it with: clustermesh testbed start apiserver %[1]s", cluster)
		}
		return b.executor.runTool(ctx, cluster, "", "etcdctl", "--endpoints="+urlAt(etcdPort), "snapshot", "save", file)
	})
}

// RestoreKubernetes stops a cluster's control plane, restores its etcd from a
// snapshot and restarts it, as the Kubernetes docs recommend. A controller
// manager left running would miss node heartbeats for 30 s and remove the
// nodes' pods from all Services. Changes since the snapshot are lost.
func (b *Bed) RestoreKubernetes(ctx context.Context, cluster, file string) error {
	file, err := filepath.Abs(file)
	if err != nil {
		return err
	}
	if _, err := os.Stat(file); err != nil {
		return fmt.Errorf("reading the snapshot: %w", err)
	}
	ctx, cancel := context.WithTimeoutCause(ctx, startTimeout, fmt.Errorf("the restored control plane was not healthy within %v", startTimeout))
	defer cancel()
	return b.store.within(ctx, func(s *State) error {
		c, err := s.kubernetesCluster(cluster)
		if err != nil {
			return err
		}
		// Restore to a new directory, so that an invalid snapshot changes nothing.
		restored := b.kube().etcdData(cluster) + ".restored"
		if err := os.RemoveAll(restored); err != nil {
			return err
		}
		defer os.RemoveAll(restored)
		peer := urlAt(etcdPeerPort)
		err = b.executor.runTool(ctx, cluster, "", "etcdutl", "snapshot", "restore", file, "--data-dir="+restored,
			"--name="+etcdName,
			"--initial-advertise-peer-urls="+peer, "--initial-cluster="+etcdName+"="+peer, fmt.Sprintf("--bump-revision=%d", revisionBump), "--mark-compacted")
		if err != nil {
			return err
		}
		for _, part := range slices.Backward(controlPlane) {
			if err := host.KillCgroup(ctx, s.cgroup(cgroupPart(cluster, part))); err != nil {
				return err
			}
			if p := c.Kubernetes.Processes[part]; p != nil {
				b.exits.of(*p)
			}
		}
		if err := os.RemoveAll(b.kube().etcdData(cluster)); err != nil {
			return err
		}
		if err := os.Rename(restored, b.kube().etcdData(cluster)); err != nil {
			return err
		}
		return b.controlPlanes.startControlPlane(ctx, s, c)
	})
}

func (s *State) kubernetesCluster(name string) (*ClusterState, error) {
	c, err := s.cluster(name)
	if err == nil && c.Kubernetes == nil {
		err = errNoKubernetes
	}
	return c, err
}

// runTool runs one of the bed's programs on a cluster's machine, with the given
// stdin. An error includes its output.
func (ex executor) runTool(ctx context.Context, cluster, input string, argv ...string) error {
	var out bytes.Buffer
	code, err := ex.run(ctx, Target{Cluster: cluster}, argv, Stdio{In: strings.NewReader(input), Out: &out, Err: &out})
	if err == nil && code != 0 {
		err = fmt.Errorf("%s: exit code %d: %s", argv[0], code, strings.TrimSpace(out.String()))
	}
	return err
}
