package servicecmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"

	"causeway/cmd/clustermesh/internal/cli"
	"causeway/k8s"
	"causeway/k8s/install"
	"causeway/k8s/migrate"
	"causeway/k8s/remote"
	"causeway/observe/api"
)

// meshCluster is one cluster of a meshMigration.
type meshCluster struct {
	m       *meshMigration
	context string

	status   *api.Status
	state    *install.MeshHandover
	cilium   *migrate.Report
	operator install.CiliumOperator
	// report combines those of all nodes.
	report api.Handover
	nodes  int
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
	if err != nil {
		return err
	}
	return c.readImports(ctx)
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
		reports = append(reports, r)
		if r.Applied != c.state.String() {
			behind = append(behind, node)
		}
		return nil
	})
	c.report = combineHandovers(reports)
	c.nodes = len(reports)
	c.report.Cluster, c.report.Stage = c.status.Cluster, c.state.Stage()
	for i, s := range c.report.Services {
		c.report.Services[i].Import = c.importOf(s.Name)
	}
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
