package install

import (
	"context"

	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// Adapt fits the options of a new installation in chained mode to the cluster's
// CNI plugin, nodes and storage. It changes only options that are unset, so it
// must run before SetDefaults and Detect. With keepRouting, the user has chosen
// RouteByAddress.
func (c *Cluster) Adapt(ctx context.Context, o *options.Options, keepRouting bool) (f detect.Findings, err error) {
	if o.Mode != options.ModeChained {
		return f, nil
	}
	s, err := podnetwork.Take(ctx, c.api)
	if err != nil {
		return f, err
	}
	if plugin := s.Plugin(); plugin != "" {
		f.Note("CNI plugin: %s", plugin)
	}
	if err := c.detector.AdaptAddresses(ctx, s, o, keepRouting, &f); err != nil {
		return f, err
	}
	if err := c.detector.AdaptToCilium(ctx, o, &f); err != nil {
		return f, err
	}
	if err := c.detector.AdaptPorts(ctx, o, &f); err != nil {
		return f, err
	}
	f.Warnings = append(f.Warnings, podnetwork.BypassWarnings(s)...)
	if o.Release != "" { // The chart has rendered etcd's objects from the values.
		return f, nil
	}
	return f, etcdstore.Adapt(ctx, c.api, s, o, &f)
}

// Detect fills in unset CIDRs and the API server address from the cluster.
// Options that cannot be detected stay empty, and Check names the flags to pass.
func (c *Cluster) Detect(ctx context.Context, o *options.Options) error {
	if err := c.detector.CIDRs(ctx, o); err != nil {
		return err
	}
	if o.APIServer.Host == "" && o.Mode == options.ModeCNI {
		server, err := c.detector.APIServer(ctx)
		if err != nil {
			return err
		}
		o.APIServer = options.ParseAPIServer(server)
	}
	return c.detector.CNIDirs(ctx, o)
}

// CheckEncryption rejects options whose encryption the setup Job would reject.
func (c *Cluster) CheckEncryption(ctx context.Context, o options.Options) error {
	return c.detector.PlanUnknownPods(ctx, &o, false, new(detect.Findings))
}
