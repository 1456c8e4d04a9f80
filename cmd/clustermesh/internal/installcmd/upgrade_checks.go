package installcmd

import (
	"context"
	"errors"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/internal/version"
	"causeway/k8s/install"
	"causeway/k8s/install/options"
	"causeway/observe/api"
)

// imageTimeout bounds the delay of an upgrade in a cluster that cannot run the image check.
const imageTimeout = 2 * time.Minute

// agentTimeout bounds the delay of an upgrade whose agents do not respond.
const agentTimeout = 20 * time.Second

// checkVersion rejects a cluster that runs an unsupported version.
func (i *installFlags) checkVersion(ctx context.Context, c *install.Cluster) error {
	// The command is about to be referred to Helm, which should not wait for an agent.
	_, err := c.Installed(ctx, i.kube.Namespace)
	if errors.Is(err, install.ErrHelmRelease) && !i.dry && !i.newCA {
		return nil
	}

	ask := func(ctx context.Context) (*api.Status, error) {
		agent, err := i.kube.Agent()
		if err != nil {
			return nil, err
		}
		defer agent.Close()

		ctx, cancel := context.WithTimeout(ctx, agentTimeout)
		defer cancel()
		return agent.Status(ctx)
	}
	return c.CheckAgentVersions(ctx, i.kube.Namespace, ask, !i.check)
}

// checkImage returns the image's version, or "" if no pod has run it.
func (ins installer) checkImage(ctx context.Context, c *install.Cluster, i *installFlags, o options.Options) (string, error) {
	check, err := c.CheckUpgradeImage(ctx, i.installed, o, min(i.timeout, imageTimeout), ins.reportSteps(i.f, false))
	if check.Warning != "" {
		ins.Warnf("%s", render.Printable(check.Warning))
	}
	return check.Version, err
}

// previewRelease is the dry run for a Helm release, whose agents have passed checkVersion.
// It adds the check of the setup Job, which cannot ask them.
func (ins installer) previewRelease(ctx context.Context, c *install.Cluster, i *installFlags) error {
	if err := c.CheckVersion(ctx, i.kube.Namespace); err != nil {
		return err
	}
	o, err := c.Stored(ctx, i.kube.Namespace)
	if err != nil {
		return err
	}
	if err := c.CheckEncryption(ctx, *o); err != nil {
		return err
	}
	if err := ins.reportClosures(ctx, c, i, *o); err != nil {
		return err
	}

	ins.Printer().Printf("the installed version can be upgraded to %s\n", version.Number)
	ins.Printer().Printf("not checked: the image, flags and values; use helm upgrade for the release %s\n",
		render.Printable(o.Release))
	return nil
}
