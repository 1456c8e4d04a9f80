package testbed

import (
	"context"
	"errors"
	"fmt"
	"net/netip"

	"causeway/testbed/internal/plan"
)

// Azure CNI is modelled on the transparent mode of azure-vnet
// (github.com/Azure/azure-container-networking,
// network/transparent_endpointclient_linux.go) and on ip-masq-agent.

const azureCNIVersion = "0.3.0"

var azureVeth = routedVeth{prefix: "azv", mac: "aa:aa:aa:aa:aa:aa", mtu: underlayMTU, staticGateway: true}

// azureMasquerade translates everything that leaves the pod CIDR. Like
// ip-masq-agent, it also matches the node's own packets.
const azureMasquerade = `table ip ip-masq-agent {
	chain postrouting {
		type nat hook postrouting priority srcnat
		fib daddr type != local ip daddr != %s masquerade fully-random
	}
}`

// azureNetwork has pods in the nodes' subnet.
func azureNetwork() podNetwork {
	return podNetwork{
		needs: vpcCommands(), managed: true, ipv4Only: true, noNodeCIDR: true, podCIDRs: subnetCIDRs,
		ipam: &ipam{
			pools: subnetPools,
			add: func(ctx context.Context, pn *podNetworking, a attachment) ([]byte, error) {
				if err := pn.assignInVPC(ctx, a.cluster.nics(a.node)[0], a.Address); err != nil {
					return nil, err
				}
				return addAzurePod(ctx, pn, a)
			},
			del: func(ctx context.Context, pn *podNetworking, a attachment) error {
				return errors.Join(azureVeth.del(pn, a), pn.unassignInVPC(ctx, a.cluster.nics(a.node)[0], a.Address))
			},
		},
		prepareNode: func(pn *podNetworking, c *ClusterState, n *NodeState) (conflist, error) {
			plugin := map[string]any{"type": "azure-vnet", "mode": "transparent", "ipam": map[string]string{"type": "azure-cns"}}
			return conflist{file: "10-azure.conflist", Version: azureCNIVersion, Name: "azure", Plugins: []any{plugin}}, pn.installPlugin(c, n, "azure-vnet")
		},
		connectNode:  connectAzure,
		describeNode: describeAzureNode,
		manifests: func(*podNetworking, *State, *ClusterState) ([]string, error) {
			return []string{standInDaemonSet("kube-system", "azure-ip-masq-agent", standInContainer("azure-ip-masq-agent"))}, nil
		},
	}
}

// azureOverlayNetwork gives each node a /24 outside the VPC, which is in a
// NodeNetworkConfig rather than the Node.
func azureOverlayNetwork() podNetwork {
	network := azureNetwork()
	network.podCIDRs = nil
	network.ipam = &ipam{
		pools: func(c *ClusterState, n *NodeState, _ int) []netip.Prefix { return []netip.Prefix{overlayCIDR(c, n)} },
		add:   addAzurePod,
		del:   func(_ context.Context, pn *podNetworking, a attachment) error { return azureVeth.del(pn, a) },
	}
	network.connectNode = connectAzureOverlay
	network.route = routeAzureOverlay
	network.routedCIDRs = func(c *ClusterState, n *NodeState) []netip.Prefix { return []netip.Prefix{overlayCIDR(c, n)} }
	network.describeNode = func(c *ClusterState, n *NodeState) (map[string]string, string) {
		labels, providerID := describeAzureNode(c, n)
		labels["kubernetes.azure.com/podnetwork-type"] = "overlay"
		return labels, providerID
	}
	network.manifests = azureOverlayManifests
	network.nodeObjects = nodeNetworkConfig
	return network
}

func subnetCIDRs(c *ClusterState) []netip.Prefix { return []netip.Prefix{c.subnet()} }

func subnetPools(c *ClusterState, _ *NodeState, _ int) []netip.Prefix {
	return []netip.Prefix{plan.VPCPods(c.cidrsID())}
}

func overlayCIDR(c *ClusterState, n *NodeState) netip.Prefix {
	return plan.NodePodCIDRs(c.cidrsID(), nodeNumber(n.Name))[0]
}

func addAzurePod(ctx context.Context, pn *podNetworking, a attachment) ([]byte, error) {
	return cniResult(azureCNIVersion, podInterface, a), azureVeth.add(ctx, pn, a)
}

func connectAzure(ctx context.Context, pn *podNetworking, s *State, c *ClusterState, n *NodeState) error {
	if err := pn.joinVPC(ctx, s, c, n); err != nil {
		return err
	}
	return runNFT(ctx, pn.nodeNS(c.Name, n.Name), fmt.Sprintf(azureMasquerade, c.PodCIDRs()[0]))
}

func connectAzureOverlay(ctx context.Context, pn *podNetworking, s *State, c *ClusterState, n *NodeState) error {
	if err := connectAzure(ctx, pn, s, c, n); err != nil {
		return err
	}
	return runNFT(ctx, pn.underlayNS(),
		fmt.Sprintf("add element netdev vpc %s { %s }", c.nics(n)[0].set, overlayCIDR(c, n)))
}

// routeAzureOverlay routes between the nodes' /24s. Azure does this in its
// fabric; routes on the nodes let two clusters use the same overlay CIDR.
func routeAzureOverlay(ctx context.Context, pn *podNetworking, _ *State, c *ClusterState) error {
	for _, n := range c.Nodes {
		routes := ""
		for _, other := range c.Nodes {
			if other.Name != n.Name {
				routes += fmt.Sprintf("route replace %s via %s\n", overlayCIDR(c, &other), other.Address)
			}
		}
		if err := runIP(ctx, pn.nodeNS(c.Name, n.Name), routes); err != nil {
			return err
		}
	}
	return nil
}

func describeAzureNode(c *ClusterState, n *NodeState) (map[string]string, string) {
	return map[string]string{"kubernetes.azure.com/cluster": "MC_" + c.Name, "kubernetes.azure.com/agentpool": "nodepool1"},
		fmt.Sprintf("azure:///subscriptions/0/resourceGroups/mc_%s/providers/Microsoft.Compute/virtualMachineScaleSets/nodepool1/virtualMachines/%d", c.Name, nodeNumber(n.Name))
}

func azureOverlayManifests(*podNetworking, *State, *ClusterState) ([]string, error) {
	return []string{
		standInCRD("acn.azure.com", "v1alpha", "NodeNetworkConfig", "nodenetworkconfigs", "Namespaced"),
		standInDaemonSet("kube-system", "azure-cns", standInContainer("cns-container")),
	}, nil
}

func nodeNetworkConfig(c *ClusterState, n *NodeState) string {
	return manifestOf(map[string]any{
		"apiVersion": "acn.azure.com/v1alpha", "kind": "NodeNetworkConfig",
		"metadata": map[string]any{"namespace": "kube-system", "name": n.Name},
		"status": map[string]any{"networkContainers": []any{map[string]any{
			"type": "overlay", "assignmentMode": "static", "nodeIP": n.Address,
			"primaryIP": overlayCIDR(c, n), "subnetAddressSpace": c.PodCIDRs()[0],
		}}},
	})
}
