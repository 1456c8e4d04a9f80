package preflight

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"causeway/internal/helmvalues"
	"causeway/internal/ports"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

// checkPorts rejects a port that the cluster's CNI plugin uses. Only one of the
// two could bind it, so a reboot could take the node's pod network down.
// It knows the ports of Calico, Flannel, Canal, Antrea and Cilium if it may read their
// configuration, and the defaults of k3s, OVN-Kubernetes and Weave Net.
func (pf Checker) checkPorts(ctx context.Context, o options.Options) error {
	if o.Mode != options.ModeChained {
		return nil
	}
	used, err := podnetwork.Ports(ctx, pf.api)
	if err != nil {
		return fmt.Errorf("find the CNI plugin's UDP ports at %s: %w", pf.api.Host, err)
	}
	vxlan := int(cmp.Or(o.VXLANPort, ports.VXLAN))
	for _, u := range used {
		own := o.Listeners()
		i := slices.IndexFunc(own, func(l options.Listener) bool { return l.UDP && l.Port == u.Port })
		switch {
		case u.Port == vxlan:
			return fmt.Errorf("UDP port %d is used by %s, so Causeway cannot use it for VXLAN: choose another, "+
				"such as %s",
				vxlan, u.User, helmvalues.Setting("vxlan-port", detect.FreePort(&o, used, ports.OtherVXLAN)))
		case i >= 0:
			return fmt.Errorf("UDP port %d is used by %s, and Causeway's agents need it too: choose another with %s",
				u.Port, u.User, helmvalues.Name(own[i].Flag))
		}
	}
	return nil
}
