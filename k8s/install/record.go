package install

import (
	"cmp"
	"context"
	"net/netip"

	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"

	"causeway/identity"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// The setup Job stores a release's options in the ConfigMap OptionsName, as the
// CLI does, and next to them the settings that it has detected. No tool tracks
// that ConfigMap. Agents' pods mount it, so they start only after the Job has
// accepted the first installation, even if kubectl creates both at once.
const detectedKey = "detected.yaml"

// detected holds the settings that a release's values may leave out, in the
// format of the agents' configuration. Agents use one if theirs is unset.
// CIDRs that were never detected keep their last value when an override is removed.
type detected struct {
	Cluster struct {
		// Agents exit if their Name or Chained differs.
		Name           string         `json:"name,omitempty"`
		Chained        bool           `json:"chained,omitempty"`
		PodCIDRs       []netip.Prefix `json:"podCIDRs,omitempty"`
		ServiceCIDRs   []netip.Prefix `json:"serviceCIDRs,omitempty"`
		RouteByAddress bool           `json:"routeByAddress,omitempty"`
		// ExclusivePodCIDRs is detected again for each change, because it depends on the CIDRs.
		ExclusivePodCIDRs bool `json:"exclusivePodCIDRs,omitempty"`
	} `json:"cluster,omitzero"`
	Node struct {
		VXLANPort uint16 `json:"vxlanPort,omitempty"`
	} `json:"node,omitzero"`
	Encryption struct {
		Ports []uint16 `json:"ports,omitempty"`
	} `json:"encryption,omitzero"`
	// LastID is the last explicit cluster ID, which agents ignore. The cluster keeps
	// it when the value becomes 0, so a rollback may set it again.
	LastID identity.ClusterID `json:"lastClusterID,omitempty"`
}

func setDefaultList[T any](field *[]T, value []T) {
	if len(*field) == 0 {
		*field = value
	}
}

// fill sets the options that the values leave out.
func (d detected) fill(r *options.Release) {
	setDefaultList(&r.PodCIDRs, d.Cluster.PodCIDRs)
	setDefaultList(&r.ServiceCIDRs, d.Cluster.ServiceCIDRs)
	options.SetDefault(&r.VXLANPort, d.Node.VXLANPort)
	setDefaultList(&r.Ports.WireGuard, d.Encryption.Ports)
	if !r.KeepRouting {
		r.RouteByAddress = d.Cluster.RouteByAddress
	}
}

// adopt takes from o the settings that the values leave out, and that are not
// known yet. It takes ports only if asked to: they have defaults, to which
// removing a value must return.
func (d *detected) adopt(given options.Release, o options.Options, ports bool) {
	d.LastID = cmp.Or(o.ClusterID, d.LastID)
	if len(given.PodCIDRs) == 0 {
		setDefaultList(&d.Cluster.PodCIDRs, o.PodCIDRs)
	}
	if len(given.ServiceCIDRs) == 0 {
		setDefaultList(&d.Cluster.ServiceCIDRs, o.ServiceCIDRs)
	}
	d.Cluster.Name = o.ClusterName
	d.Cluster.Chained = o.Mode == options.ModeChained
	d.Cluster.RouteByAddress = o.RouteByAddress
	d.Cluster.ExclusivePodCIDRs = o.ExclusivePodCIDRs && !given.ExclusivePodCIDRs
	if ports && given.VXLANPort == 0 {
		options.SetDefault(&d.Node.VXLANPort, o.VXLANPort)
	}
	if ports && len(given.Ports.WireGuard) == 0 {
		setDefaultList(&d.Encryption.Ports, o.Ports.WireGuard)
	}
}

// record stores a release's options and detected settings.
func (c *Cluster) record(ctx context.Context, o options.Options, d detected, report func(progress.Step)) error {
	object, err := o.ConfigMap()
	if err != nil {
		return err
	}
	text, err := yaml.Marshal(d)
	if err != nil {
		return err
	}
	object.Data[detectedKey] = string(text)
	all, err := kube.Entries(kube.WithKinds([]runtime.Object{object}))
	if err != nil {
		return err
	}
	return c.api.Apply(ctx, all, true, false, report)
}
