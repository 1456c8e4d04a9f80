package install

import (
	"context"

	discoveryv1 "k8s.io/api/discovery/v1"
	rbacv1 "k8s.io/api/rbac/v1"

	"causeway/internal/kinds"
	"causeway/internal/version"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/install/rbac"
	"causeway/k8s/internal/peerings"
	policykinds "causeway/policy/manifest"
)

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

// closureRules let the setup Job run checkReleaseClosures.
func closureRules() []rbacv1.PolicyRule {
	rules := []rbacv1.PolicyRule{
		rbac.Rule("", []string{"namespaces"}, "list"), rbac.Rule(discoveryv1.GroupName, []string{"endpointslices"}, "list"),
	}
	for _, k := range append(kinds.For(kinds.Policy), kinds.Named(peerings.Kind)) {
		rules = append(rules, rbac.Rule(k.Group, []string{k.Resource}, "list"))
	}

	var crds []string
	for _, t := range policykinds.PluginTypes {
		rules = append(rules, rbac.Rule(t.Group, []string{t.Resource}, "list"))
		if t.Aggregated {
			crds = append(crds, t.CRDName())
		}
	}
	return append(rules, rbac.Named(rbac.Rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "get"), crds...))
}
