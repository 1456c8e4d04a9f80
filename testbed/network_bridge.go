package testbed

import (
	"context"
	"fmt"
	"net/netip"

	"causeway/testbed/internal/host"

	"github.com/vishvananda/netlink"
)

// referencePlugins are built along with Kubernetes.
var referencePlugins = []string{"bridge", "host-local", "portmap", "bandwidth"}

func bridgeNetwork() podNetwork {
	return podNetwork{
		needs: map[string]string{"nft": "nftables"},
		prepareNode: func(pn *podNetworking, c *ClusterState, n *NodeState) (conflist, error) {
			list := conflist{
				file: "10-bridge.conflist", Version: "1.1.0", Name: "bridge",
				Plugins: []any{
					pn.bridgePlugin(*c, *n),
					map[string]any{"type": "portmap", "capabilities": map[string]bool{"portMappings": true}},
					map[string]any{"type": "bandwidth", "capabilities": map[string]bool{"bandwidth": true}},
				},
			}
			return list, pn.linkPlugins(c, n, referencePlugins...)
		},
		routedCIDRs: func(_ *ClusterState, n *NodeState) []netip.Prefix { return n.PodCIDRs },
		route: func(_ context.Context, pn *podNetworking, _ *State, c *ClusterState) error {
			return pn.routeBetweenNodes(c)
		},
	}
}

// bridgePlugin returns the CNI configuration that attaches pods to a bridge,
// assigns addresses from the node's CIDRs, and masquerades traffic that leaves the
// node.
func (pn *podNetworking) bridgePlugin(c ClusterState, n NodeState) map[string]any {
	var ranges, routes []any
	for _, pods := range n.PodCIDRs {
		ranges = append(ranges, []any{map[string]string{"subnet": pods.String()}})
		everywhere := "0.0.0.0/0"
		if pods.Addr().Is6() {
			everywhere = "::/0"
		}
		routes = append(routes, map[string]string{"dst": everywhere})
	}
	return map[string]any{
		"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true, "ipMasq": true, "ipMasqBackend": "nftables",
		"ipam": map[string]any{
			"type": "host-local", "dataDir": pn.kube().cni(c.Name, n.Name, "addresses"), "ranges": ranges,
			"routes": routes,
		},
	}
}

// routeBetweenNodes gives each node of a cluster routes to the others' pods, in each
// family in which the nodes have addresses.
func (pn *podNetworking) routeBetweenNodes(c *ClusterState) error {
	for _, from := range c.Nodes {
		err := host.WithHandle(pn.nodeNS(c.Name, from.Name), func(h *netlink.Handle) error {
			for _, to := range c.Nodes {
				for _, pods := range to.PodCIDRs {
					via := to.Address
					if pods.Addr().Is4() != via.Is4() {
						via = to.OtherAddress
					}
					if to.Name == from.Name || !via.IsValid() {
						continue
					}
					if err := h.RouteReplace(&netlink.Route{Dst: ipNet(pods), Gw: via.AsSlice()}); err != nil {
						return fmt.Errorf("routing to %s at %s: %w", pods, to.Name, err)
					}
				}
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("%s/%s: %w", c.Name, from.Name, err)
		}
	}
	return nil
}
