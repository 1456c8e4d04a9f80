package testbed

import (
	_ "embed"
	"errors"
	"fmt"
	"maps"
	"net"
	"os/exec"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/testbed/internal/host"

	"github.com/vishvananda/netlink"
)

// Network selects the pod network of a Kubernetes cluster.
type Network string

const (
	// NetworkCNI uses Causeway as the CNI plugin. A bare test-bed has no pod
	// network until Causeway is installed.
	NetworkCNI Network = "cni"
	// NetworkChained uses the reference CNI plugins bridge and host-local, with
	// Causeway chained after them (in a bare test-bed, once installed). Nodes run
	// kube-proxy and have routes to each other's pods.
	NetworkChained Network = "chained"
)

// referencePlugins are built along with Kubernetes.
var referencePlugins = []string{"bridge", "host-local"}

// NetworkFor returns a cluster's pod network mode.
func (o *Options) NetworkFor(cluster string) Network {
	if network, ok := o.NetworkOf[cluster]; ok {
		return network
	}
	if o.Network == "" {
		return NetworkCNI
	}
	return o.Network
}

func (o *Options) validateNetwork() error {
	for _, cluster := range slices.Sorted(maps.Keys(o.NetworkOf)) {
		if !slices.Contains(o.Clusters, cluster) {
			return fmt.Errorf("network set for unknown cluster %q: the clusters are %s", cluster, strings.Join(o.Clusters, ", "))
		}
	}
	for _, cluster := range o.Clusters {
		switch network := o.NetworkFor(cluster); {
		case network != NetworkCNI && network != NetworkChained:
			return fmt.Errorf("invalid network %q: must be %s or %s", network, NetworkCNI, NetworkChained)
		case network == NetworkCNI:
		case !o.Kubernetes:
			return fmt.Errorf("network %s needs Kubernetes: add --kubernetes", network)
		case o.encryptionOf(cluster) == identity.EncryptAll:
			return fmt.Errorf("cluster %s cannot encrypt all traffic, because with network %s Causeway does not carry traffic within the cluster: use encryption %s or %s",
				cluster, network, identity.EncryptInterCluster, identity.EncryptOff)
		default:
			if _, err := exec.LookPath("nft"); err != nil {
				return errors.New("network chained needs nft for kube-proxy and the bridge plugin: apt-get install nftables")
			}
		}
	}
	return nil
}

// bridgePlugin returns the object of a node's network configuration that has pods on a bridge, with addresses of the node's ranges, behind which all that leaves the node has
// the node's address.
func (b *Bed) bridgePlugin(c ClusterState, n NodeState) map[string]any {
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
		"ipam": map[string]any{"type": "host-local", "dataDir": b.cni(c.Name, n.Name, "addresses"), "ranges": ranges, "routes": routes},
	}
}

// routeBetweenNodes gives each node of a cluster the way to the others' pods, in the underlay's family, as the other plugin's network has it.
func (b *Bed) routeBetweenNodes(c *ClusterState) error {
	for _, from := range c.Nodes {
		err := host.WithHandle(b.nodeNS(c.Name, from.Name), func(h *netlink.Handle) error {
			for _, to := range c.Nodes {
				for _, pods := range to.PodCIDRs {
					if to.Name == from.Name || pods.Addr().Is4() != to.Address.Is4() {
						continue
					}
					dst := &net.IPNet{IP: pods.Addr().AsSlice(), Mask: net.CIDRMask(pods.Bits(), pods.Addr().BitLen())}
					if err := h.RouteReplace(&netlink.Route{Dst: dst, Gw: to.Address.AsSlice()}); err != nil {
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

//go:embed kubernetes_proxy.yaml
var kubeProxyManifest string
