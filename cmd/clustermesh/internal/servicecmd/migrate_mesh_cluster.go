package servicecmd

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"causeway/agent/api"
	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s"
	"causeway/k8s/install"
	"causeway/k8s/migrate"
	"causeway/k8s/remote"
)

// meshCluster is one cluster of a meshMigration.
type meshCluster struct {
	m       *meshMigration
	context string

	status *api.Status
	state  *install.MeshHandover
	cilium *migrate.Report
	// report combines those of all nodes.
	report api.Handover
}

func (c *meshCluster) kube() *cli.KubeFlags {
	kubeconfig, _ := c.m.cmd.Flags().GetString("kubeconfig")
	return &cli.KubeFlags{Kubeconfig: kubeconfig, Context: c.context, Namespace: c.m.namespace}
}

func (c *meshCluster) readStatus(ctx context.Context) error {
	agent, err := c.kube().Agent()
	if err != nil {
		return err
	}
	defer agent.Close()
	status, err := agent.Status(ctx)
	if err == nil {
		c.status = status
	}
	return err
}

func (c *meshCluster) open(ctx context.Context) error {
	cluster, err := c.kube().Open()
	if err == nil {
		err = c.readStatus(ctx)
	}
	switch {
	case errors.Is(err, remote.ErrNotInstalled):
		return errors.New("it has no installation of Causeway: begin with --install")
	case err != nil:
		return err
	case c.status.Migration == "":
		return errors.New("the installation lacks the option standby, so Causeway already carries all traffic")
	}
	c.state, err = install.ReadMeshHandover(ctx, cluster, c.m.namespace)
	return err
}

func (c *meshCluster) readCilium(ctx context.Context) error {
	reader, err := newReader(c.kube().Kubeconfig, c.context)
	if err == nil {
		c.cilium, err = migrate.Cluster(ctx, reader, migrate.Options{UnsupportedNode: k8s.UnsupportedNode})
	}
	return err
}

// survey collects the nodes' reports, and returns the nodes that lack the stored state.
func (c *meshCluster) survey(ctx context.Context) (behind []string, err error) {
	agent, err := c.kube().Agent()
	if err != nil {
		return nil, err
	}
	defer agent.Close()
	var mu sync.Mutex
	var reports []*api.Handover
	c.m.e.Context = c.context
	failed, err := c.m.e.OnEachNode(c.m.cmd, agent, func(ctx context.Context, node string, agent *api.Client) error {
		r, err := agent.Handover(ctx)
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		if reports = append(reports, r); r.Applied != c.state.String() {
			behind = append(behind, node)
		}
		return nil
	})
	c.report = combineHandovers(reports)
	c.report.Cluster, c.report.Stage = c.status.Cluster, c.state.Stage()
	if err == nil && failed != nil {
		err = fmt.Errorf("no report from node %s", strings.Join(failed, "; "))
	}
	return behind, err
}

func (c *meshCluster) confirm(ctx context.Context) error {
	behind, err := c.survey(ctx)
	if err == nil && behind != nil {
		err = fmt.Errorf("the stage %s is not applied on %s", c.state.Stage(), examples(behind))
	}
	return err
}

// installAndConnect skips what an earlier run, or Helm, has done.
func (m *meshMigration) installAndConnect(ctx context.Context, installFlags []string) error {
	if err := m.each(ctx, (*meshCluster).readCilium); err != nil {
		return err
	}
	out := m.e.Out
	m.e.Out = m.e.Err // The output is the report.
	defer func() { m.e.Out = out }()
	for _, c := range m.clusters {
		if c.readStatus(ctx) == nil {
			continue
		}
		if err := c.execute(ctx, append([]string{"install", "--mode=chained", "--standby", "--namespace", m.namespace,
			"--cluster-name", c.cilium.Mesh.Cluster}, installFlags...)...); err != nil {
			return err
		}
	}
	if err := m.each(ctx, (*meshCluster).open); err != nil {
		return err
	}
	for i, c := range m.clusters {
		for _, other := range m.clusters[i+1:] {
			if err := c.readStatus(ctx); err != nil {
				return err
			}
			if name := other.status.Cluster; slices.Contains(c.cilium.Mesh.Peers, name) && c.checkPeer(name) != nil {
				if err := c.execute(ctx, "connect", "--to", other.context); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

func (c *meshCluster) execute(ctx context.Context, args ...string) error {
	fmt.Fprintf(c.m.e.Err, "%s: running clustermesh %s\n", c.context, args[0])
	return c.m.execute(ctx, append(args, "--context", c.context, "--kubeconfig", c.kube().Kubeconfig))
}
