package install

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/accesscontrols"
	"causeway/k8s/install/internal/csidriver"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/preflight"
	"causeway/k8s/install/options"
)

// The CLI and the chart's setup Job change an installation in the same steps:
//
//	CheckVersion       rejects an installation that is too old to change
//	Plan               completes the options from the cluster
//	CheckCluster       runs the preflight checks, which the user may skip
//	admit              runs the checks that cannot be skipped
//	etcdstore.Prepare  does for etcd what applying the objects cannot
//
// Only the last one modifies the cluster. [Cluster.Install] or Helm then applies
// the objects. In each step, has is nil for a new installation.

// Plan completes o with defaults and with settings detected in the cluster. It
// rejects an unsupported platform, and changes to fixed options. has holds the
// installed options, or is nil. The findings are valid even with an error.
func (c *Cluster) Plan(ctx context.Context, has, o *options.Options, p options.Planning) (f detect.Findings, err error) {
	var warnings []string
	listed := o.Etcd.Nodes
	chosen := p.KeepMembers || etcdstore.ChoosesMembers(o, has)
	small, err := etcdstore.Fit(ctx, c.api, has, o)
	if err != nil {
		return f, err
	}
	if has != nil {
		o.Previous = has.Previous

		// First, because later checks would reject only a consequence of the change.
		if err := has.CheckChange(o); err != nil {
			return f, err
		}
		if !p.SkipChecks && o.ClusterID != 0 && o.ClusterID != has.ClusterID {
			return f, fmt.Errorf("%s: cannot change the installed value %d to %d: "+
				"peers and running pods' identities use the ID; "+
				"0 lets the cluster pick a free one when it connects, and %s proceeds anyway",
				helmvalues.Name("cluster-id"), has.ClusterID, o.ClusterID, helmvalues.Setting("check", false))
		}
		if !p.SkipChecks {
			f.Warnings, err = c.preflight.CheckAgentChange(ctx, *has, *o, p.SkipVirtual)
		}
		// Values that no longer set a port get the one that a new release would.
		unset := (has.VXLANPort != 0 && o.VXLANPort == 0) || (len(has.Ports.WireGuard) > 0 && len(o.Ports.WireGuard) == 0)
		if err == nil && unset && o.Release != "" && o.Mode == options.ModeChained {
			err = c.detector.AdaptPorts(ctx, o, &f)
		}
	} else {
		if !p.SkipChecks {
			if warnings, err = c.preflight.CheckPlatform(ctx, *o, p.SkipVirtual); err != nil {
				return f, err
			}
		}
		f, err = c.Adapt(ctx, o, p.KeepRouting)
		f.Detected = append(f.Detected, small...)
		f.Warnings = slices.Concat(warnings, f.Warnings)
	}
	if err != nil {
		return f, err
	}
	o.SetDefaults()
	o.GrowsStore = o.Etcd.Members == 1 && !chosen
	f.Warnings = append(f.Warnings, c.detector.AWSWarnings(ctx, *o)...)
	if !p.SkipChecks {
		if err := c.detector.CheckEnvoyConfigs(ctx, *o); err != nil {
			return f, err
		}
	}
	if err := c.detector.DescribePolicyMode(ctx, *o, &f); err != nil {
		return f, err
	}
	f.Warnings = append(f.Warnings, c.detector.APIServerWarnings(ctx, *o)...)
	f.Warnings = append(f.Warnings, c.detector.WebhookWarnings(ctx, *o)...)
	if o.Release != "" {
		o.Etcd.Nodes = listed // The chart is rendered already. The controller remembers a choice.
		// Default directories that have worked so far are not questioned.
		unproven := has == nil || has.CNI.BinDir+has.CNI.ConfDir != ""
		err = c.detectForChart(ctx, o, unproven && !p.SkipChecks)
	} else {
		err = c.Detect(ctx, o)
	}
	if err == nil && !p.SkipChecks {
		err = c.detector.CheckCIDRs(ctx, has, *o, &f)
	}
	if err == nil {
		err = c.detector.PlanUnknownPods(ctx, o, p.SkipChecks, &f)
	}
	// Do not ask for settings that are missing only because the mode is wrong.
	if has == nil && !p.SkipChecks && (err != nil || len(o.PodCIDRs) == 0) {
		if wrongMode := c.preflight.Of(nil).CheckNetwork(ctx, *o); errors.Is(wrongMode, preflight.ErrSecondPlugin) {
			return f, wrongMode
		}
		if err == nil {
			err = c.preflight.CheckPodCIDRSource(ctx, *o)
		}
	}
	if err != nil || has != nil || o.Release != "" {
		return f, err
	}
	return f, etcdstore.Place(ctx, c.api, o)
}

// detectForChart is Detect for a release. The pods' specs are rendered already,
// so it can only check the settings that they contain.
func (c *Cluster) detectForChart(ctx context.Context, o *options.Options, check bool) error {
	if err := c.detector.CIDRs(ctx, o); err != nil || !check {
		return err
	}
	found := *o
	if err := c.detector.CNIDirs(ctx, &found); err != nil {
		return err
	}
	if found.CNI.BinDir == o.CNI.BinDir && found.CNI.ConfDir == o.CNI.ConfDir {
		return nil
	}
	advice := "cni.binDir=" + found.CNI.BinDir
	if found.CNI.ConfDir != "" {
		advice += " and cni.confDir=" + found.CNI.ConfDir
	}
	return fmt.Errorf("the nodes' container runtime does not use the default CNI directories: set %s", advice)
}

// admit rejects options that are invalid, or that the installation cannot take.
func (c *Cluster) admit(ctx context.Context, has *options.Options, o options.Options) error {
	if err := o.Check(); err != nil {
		return err
	}
	if o.NodeCIDRs.Allocate && c.api.OlderThan(ctx, naming.AdmissionSince) {
		return fmt.Errorf("%s requires Kubernetes %s or later, whose admission policies limit the controller's "+
			"access to Nodes", helmvalues.Setting("allocate-node-cidrs", true), naming.AdmissionSince)
	}
	if err := c.preflight.CheckMonitoring(ctx, o); err != nil {
		return err
	}
	if err := c.preflight.CheckNoUninstall(ctx, o.Namespace); err != nil {
		return err
	}
	driver := ""
	if has != nil {
		if err := has.CheckChange(&o); err != nil {
			return err
		}
		if err := accesscontrols.CheckGatewayRemoval(ctx, c.api, *has, o); err != nil {
			return err
		}
		driver = has.WorkloadIdentity.DriverName()
	}
	if err := csidriver.CheckChange(ctx, c.api, driver, o.WorkloadIdentity.DriverName()); err != nil {
		return err
	}
	return etcdstore.CheckData(ctx, c.api, o)
}

// CheckCluster runs preflight checks for the options and returns all failures
// together.
func (c *Cluster) CheckCluster(ctx context.Context, o options.Options) error {
	return c.preflight.CheckCluster(ctx, o)
}
