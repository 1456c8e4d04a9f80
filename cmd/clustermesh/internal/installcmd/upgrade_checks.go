package installcmd

import (
	"context"
	"fmt"
	"time"

	"causeway/cmd/clustermesh/internal/render"
	"causeway/k8s/install"
)

// imagePatience bounds the delay of an upgrade in a cluster that cannot run the image check.
const imagePatience = 2 * time.Minute

// checkImage returns the image's version, or "" if no pod has run it.
func (ins installer) checkImage(ctx context.Context, c *install.Cluster, i *installFlags, o install.Options) (string, error) {
	check, err := c.CheckUpgradeImage(ctx, i.installed, o, min(i.timeout, imagePatience), ins.reportSteps(i.f, false))
	if check.Warning != "" {
		fmt.Fprintln(ins.Err, "warning:", render.Printable(check.Warning))
	}
	return check.Version, err
}

// previewRelease is the dry run for a Helm release, whose setup Job warns only once
// the upgrade is under way.
func (ins installer) previewRelease(ctx context.Context, c *install.Cluster, namespace string) error {
	release, warnings, err := c.PreviewRelease(ctx, namespace)
	if err != nil {
		return err
	}

	for _, warning := range warnings {
		fmt.Fprintln(ins.Err, "warning:", render.Printable(warning))
	}
	if len(warnings) == 0 {
		ins.Printer().Printf("found nothing in use whose behavior would change\n")
	}
	ins.Printer().Printf("not checked: the image, flags and values; use helm upgrade for the release %s\n",
		render.Printable(release))
	return nil
}
