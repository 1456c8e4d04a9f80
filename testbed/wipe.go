package testbed

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
)

// Wipe replaces the machines of a killed cluster with empty ones that have the same
// names and addresses. Only the logs, the agents' configurations and Kubernetes'
// certificates remain. A bare cluster gets a new Kubernetes; any other runs nothing.
func (i internals) Wipe(ctx context.Context, cluster string) error {
	b := i.b
	pool := i.b.Nodes()
	ctx, cancel := context.WithTimeout(ctx, startTimeout)
	defer cancel()
	return pool.exclusively(ctx, func() error {
		s, err := b.readState()
		if err != nil {
			return err
		}
		m, err := s.machines(Victim{Kind: kindCluster, Cluster: cluster}, true)
		if err != nil {
			return err
		}
		c := m.cluster
		if !m.store || len(m.nodes) < len(c.Nodes) || (c.Kubernetes != nil && !s.Bare) {
			return fmt.Errorf("cluster %s must be down, and bare if it has Kubernetes", cluster)
		}
		for _, n := range m.nodes {
			err = errors.Join(err, pool.wipe(ctx, s, c, n))
		}
		err = errors.Join(err, os.RemoveAll(b.pki(cluster)), wipeDir(b.path(cluster, kvstoreName)),
			wipeDir(b.kube().etcdData(cluster)), wipeDir(b.kube().volumes(cluster)))
		if err != nil {
			return err
		}
		if err := errors.Join(b.supervisor.powerOn(ctx, m), pool.reroute(ctx, s, c)); err != nil || !s.Bare {
			return err
		}
		err = b.controlPlanes.bringUpKubernetes(ctx, s, c)
		for _, n := range m.nodes {
			if err == nil {
				err = errors.Join(pool.boot(ctx, s, c, n), pool.waitReported(ctx, cluster, n.Name))
			}
		}
		return err
	})
}

// InstallCertificate copies a cluster's shared credentials to a node.
func (i internals) InstallCertificate(c, n string) error { return i.b.installCertificate(c, n) }

// wipe gives a node a new disk and kernel state.
func (p NodePool) wipe(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	b := p.bed
	config, err := os.ReadFile(b.agentConfig(c.Name, n.Name))
	if err != nil && !s.Bare {
		return err
	}
	if err := errors.Join(p.halt(ctx, s, c, n), p.discardKernelState(ctx, s, c, n)); err != nil {
		return err
	}
	err = errors.Join(wipeDir(b.path(c.Name, n.Name)), builder{b}.prepareNode(s, *c, *n, s.optionsOf(c)))
	if !s.Bare {
		err = errors.Join(err, writeFile(b.agentConfig(c.Name, n.Name), config, 0o600))
	}
	return errors.Join(err, p.plugIn(ctx, s, c, n))
}

// wipeDir empties a directory, apart from logs and Kubernetes' certificates.
func wipeDir(dir string) error {
	entries, err := os.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, e := range entries {
		if e.Name() != "kubernetes" && !strings.HasSuffix(e.Name(), ".log") {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dir, e.Name())))
		}
	}
	return err
}
