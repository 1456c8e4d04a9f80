package install

import (
	"context"
	"slices"

	appsv1 "k8s.io/api/apps/v1"

	"causeway/internal/version"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/skew06"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/observe/api"
)

// MeshState is what an agent has reported before an upgrade. It is zero if none has responded.
type MeshState = skew06.MeshState

// RunsPrevious reports whether any of the cluster's agents runs the previous version.
func (c *Cluster) RunsPrevious(ctx context.Context, namespace string, status *api.Status) bool {
	if status != nil {
		isOwn := func(nodes api.Behind) bool {
			return nodes.Cluster == status.Cluster && version.IsPrevious(nodes.Version)
		}
		return version.IsPrevious(status.Version) || slices.ContainsFunc(status.Behind, isOwn)
	}

	// Without an agent, only the CLI's record can prove an upgrade.
	agents, err := kube.Get[appsv1.DaemonSet](ctx, c.api, namespace, AgentName)
	return err == nil && agents.Annotations[annotationInstaller] != version.Number
}

// CheckProbes rejects an upgrade from the previous version that would restart pods.
func (c *Cluster) CheckProbes(ctx context.Context, o options.Options) error {
	return skew06.NewFinder(c.api).CheckProbes(ctx, o)
}

// Closures describes what an upgrade from the previous version will close, each with the step
// that keeps it open. The lines are valid even with an error, which names what was not examined.
func (c *Cluster) Closures(ctx context.Context, o options.Options, mesh MeshState) ([]string, error) {
	return skew06.NewFinder(c.api).Closures(ctx, o, mesh)
}

// checkReleaseClosures does in the setup Job what the CLI does before an upgrade from 0.6.0. The
// Job has no access to the agents, so it knows nothing about peers and tokens.
func (c *Cluster) checkReleaseClosures(ctx context.Context, r options.Release, report func(progress.Step)) error {
	if !r.Previous.IsCurrent {
		return nil
	}

	lines, err := c.Closures(ctx, r.Options, MeshState{})
	for _, line := range lines {
		report(progress.Step{Object: "with " + version.Number + ", " + line, Did: progress.Warning})
	}
	if err != nil {
		report(progress.Step{Object: "the upgrade may close more than is listed: " + err.Error(), Did: progress.Warning})
	}

	if r.SkipChecks {
		return nil
	}
	return c.CheckProbes(ctx, r.Options)
}
