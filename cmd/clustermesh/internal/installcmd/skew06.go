package installcmd

import (
	"context"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/version"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
	"causeway/observe/api"
)

// reportClosures names what an upgrade from the previous version will close. It rejects one
// that would fail pods' probes.
func (ins installer) reportClosures(ctx context.Context, c *install.Cluster, i *installFlags, o options.Options) error {
	mesh, meshErr := i.askMesh(ctx)
	if !c.RunsPrevious(ctx, o.Namespace, mesh.Status) {
		return nil
	}

	tokens, tokensErr := i.askTokens(ctx)
	mesh.Tokens = tokens

	lines, err := c.Closures(ctx, o, mesh)
	for _, line := range lines {
		ins.Warnf("with %s, %s", version.Number, render.Printable(line))
	}
	for _, err := range []error{meshErr, tokensErr, err} {
		if err != nil {
			ins.Warnf("the upgrade may close more than is listed: %s", render.Printable(err.Error()))
		}
	}

	if !i.check {
		return nil
	}
	return c.CheckProbes(ctx, o)
}

func (i *installFlags) askTokens(ctx context.Context) ([]api.TokenInfo, error) {
	holder, err := i.kube.CAHolder()
	if err != nil {
		return nil, err
	}
	defer holder.Close()

	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	return holder.Tokens(ctx)
}

// askMesh returns what an agent has reported before any error.
func (i *installFlags) askMesh(ctx context.Context) (mesh install.MeshState, err error) {
	agent, err := i.kube.Agent()
	if err != nil {
		return mesh, err
	}
	defer agent.Close()

	ctx, cancel := context.WithTimeout(ctx, agentTimeout)
	defer cancel()
	if mesh.Status, err = agent.Status(ctx); err != nil {
		return mesh, err
	}
	if mesh.Peers, err = agent.Peers(ctx); err != nil {
		return mesh, err
	}
	if len(mesh.Peers) == 0 || !version.IsPrevious(mesh.Status.Version) {
		return mesh, nil
	}

	// Services come last, because without the others they would be judged wrongly.
	if mesh.Nodes, err = agent.Nodes(ctx); err != nil {
		return mesh, err
	}
	if mesh.Addresses, err = agent.BPFAddresses(ctx); err != nil {
		return mesh, err
	}
	mesh.Services, err = agent.Services(ctx)
	return mesh, err
}
