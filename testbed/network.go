package testbed

import (
	"cmp"
	"context"
	_ "embed"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"

	"causeway/identity"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Network selects the pod network of a cluster. With any but [NetworkCNI] and
// [NetworkNone], Causeway is chained after another CNI plugin (in a bare test-bed,
// once it is installed).
type Network string

const (
	// NetworkCNI uses Causeway as the CNI plugin. A bare test-bed has no pod
	// network until Causeway is installed.
	NetworkCNI Network = "cni"
	// NetworkNone is a bare cluster whose Nodes have no pod CIDR, as on AKS without
	// a CNI plugin.
	NetworkNone Network = "none"
	// NetworkChained uses the reference CNI plugins bridge, host-local, portmap and
	// bandwidth. Nodes run kube-proxy and have routes to each other's pods.
	NetworkChained Network = "chained"
	// NetworkAWS runs the real Amazon VPC CNI plugin, as on EKS. Its daemon that talks to EC2
	// is replaced by thirdparty/awscni, and instance metadata is disabled.
	NetworkAWS Network = "aws"
	// NetworkAzure models Azure CNI with pods in the nodes' subnet, as on AKS.
	NetworkAzure Network = "azure"
	// NetworkAzureOverlay models Azure CNI Overlay.
	NetworkAzureOverlay Network = "azure-overlay"
	// NetworkCalico models Calico with its own IPAM and VXLAN. The real one's Go module does
	// not build without github.com/projectcalico/api, which it omits.
	NetworkCalico Network = "calico"
)

// podNetwork implements a [Network]. Every hook is optional. They run in the order
// of their fields.
type podNetwork struct {
	// needs maps the commands that the network runs to their Debian packages.
	needs map[string]string
	// managed clusters have no kubeadm ConfigMap.
	managed bool
	// ipv4Only clusters are single-stack.
	ipv4Only bool
	// noKubeProxy means that the plugin replaces kube-proxy.
	noKubeProxy bool
	// noNodeCIDR leaves spec.podCIDR of the Nodes empty.
	noNodeCIDR bool
	// ownsCiliumCRDs means that the plugin creates the cilium.io CRDs.
	ownsCiliumCRDs bool
	// needsBPFFS means that the plugin pins BPF objects of its own.
	needsBPFFS bool
	// vxlanPort is for the agents, if the plugin uses the default one.
	vxlanPort uint16
	// podCIDRs returns the CIDRs that contain the cluster's pods. The default is
	// [plan.ClusterPodCIDRs].
	podCIDRs func(*ClusterState) []netip.Prefix
	// ipam is set if the test-bed assigns the pods' addresses. Such a network
	// also works without Kubernetes.
	ipam *ipam

	// check rejects options that the network does not support.
	check func(o *Options, cluster string) error
	// build returns a directory of programs, which are copied to the test-bed's
	// bin directory. It runs before the test-bed exists; see [buildTools].
	build func(ctx context.Context, tell func(string, ...any)) (dir string, err error)
	// prepareNode installs a node's CNI plugins, and returns their configuration.
	// No network namespace exists yet.
	prepareNode func(*podNetworking, *ClusterState, *NodeState) (conflist, error)
	// connectNode configures a node's network namespace, once per boot.
	connectNode func(context.Context, *podNetworking, *State, *ClusterState, *NodeState) error
	// route gives each node its routes to the others' pods. It runs again whenever
	// nodes change, so it must be idempotent.
	route func(context.Context, *podNetworking, *State, *ClusterState) error
	// routedCIDRs returns the CIDRs that route directs to a node.
	routedCIDRs func(*ClusterState, *NodeState) []netip.Prefix
	// describeNode returns a Node's additional labels and its provider ID.
	describeNode func(*ClusterState, *NodeState) (labels map[string]string, providerID string)
	// manifests are applied in order once the API server is up. Each may use the
	// CRDs of those before it.
	manifests func(*podNetworking, *State, *ClusterState) ([]string, error)
	// nodeObjects returns the plugin's objects for one node. They may use the CRDs
	// of manifests.
	nodeObjects func(*ClusterState, *NodeState) string
	// startNode runs before each start of a node's kubelet, so it must tolerate
	// finding its processes running.
	startNode func(context.Context, *podNetworking, *State, *ClusterState, *NodeState) error
}

func podNetworks() map[Network]podNetwork {
	return map[Network]podNetwork{
		NetworkCNI:          {},
		NetworkNone:         {managed: true, noNodeCIDR: true},
		NetworkChained:      bridgeNetwork(),
		NetworkAWS:          awsNetwork(),
		NetworkAzure:        azureNetwork(),
		NetworkAzureOverlay: azureOverlayNetwork(),
		NetworkCalico:       calicoNetwork(),
		NetworkCilium:       ciliumNetwork(false),
		NetworkCiliumKPR:    ciliumNetwork(true),
	}
}

// Chained reports whether another CNI plugin connects the pods.
func (n Network) Chained() bool { return n != "" && n != NetworkCNI && n != NetworkNone }

// PerPodAddresses reports whether pod addresses are independent of the Nodes'
// pod CIDRs.
func (n Network) PerPodAddresses() bool {
	network := podNetworks()[n]
	return (n.Chained() && network.noNodeCIDR) || network.ipam != nil
}

func (c *ClusterState) network() podNetwork { return podNetworks()[c.Network] }

// PodCIDRs returns the CIDRs that contain the cluster's pods.
func (c *ClusterState) PodCIDRs() []netip.Prefix {
	if cidrs := c.network().podCIDRs; cidrs != nil {
		return cidrs(c)
	}
	return c.inFamilies(plan.ClusterPodCIDRs(c.cidrsID()))
}

// inFamilies removes the IPv6 CIDR of a pair if the cluster is single-stack.
func (c *ClusterState) inFamilies(pair []netip.Prefix) []netip.Prefix {
	if c.network().ipv4Only {
		return pair[:1]
	}
	return pair
}

// NetworkFor returns a cluster's pod network mode.
func (o *Options) NetworkFor(cluster string) Network {
	if network, ok := o.NetworkOf[cluster]; ok {
		return network
	}
	return cmp.Or(o.Network, NetworkCNI)
}

func (o *Options) validateNetwork() error {
	for _, cluster := range slices.Sorted(maps.Keys(o.NetworkOf)) {
		if !slices.Contains(o.Clusters, cluster) {
			return fmt.Errorf("network set for unknown cluster %q: the clusters are %s", cluster, strings.Join(o.Clusters, ", "))
		}
	}
	for _, cluster := range o.Clusters {
		if err := o.validateNetworkOf(cluster); err != nil {
			return err
		}
	}
	return nil
}

func (o *Options) validateNetworkOf(cluster string) error {
	name := o.NetworkFor(cluster)
	network, known := podNetworks()[name]
	switch {
	case !known:
		var names []string
		for name := range podNetworks() {
			names = append(names, string(name))
		}
		slices.Sort(names)
		return fmt.Errorf("invalid network %q: must be one of %s", name, strings.Join(names, ", "))
	case name == NetworkNone && !o.Bare:
		return fmt.Errorf("network %s needs --kubernetes and --bare", name)
	case !name.Chained():
		return nil
	case !o.Kubernetes && network.ipam == nil:
		return fmt.Errorf("network %s needs Kubernetes: add --kubernetes", name)
	case network.ownsCiliumCRDs && o.encryptionOf(cluster) == identity.EncryptAll:
		return fmt.Errorf("cluster %s cannot encrypt all traffic alongside Cilium: use encryption %s or %s",
			cluster, identity.EncryptInterCluster, identity.EncryptOff)
	case network.ipv4Only && o.Underlay == UnderlayIPv6:
		return fmt.Errorf("network %s supports only IPv4: remove --underlay ipv6", name)
	case network.ipam != nil && o.Nodes > plan.MaxVPCNodes:
		return fmt.Errorf("network %s supports at most %d nodes per cluster", name, plan.MaxVPCNodes)
	}
	for _, command := range slices.Sorted(maps.Keys(network.needs)) {
		if _, err := exec.LookPath(command); err != nil {
			return fmt.Errorf("network %s needs %s: apt-get install %s", name, command, network.needs[command])
		}
	}
	if network.check == nil {
		return nil
	}
	return network.check(o, cluster)
}

// buildNetworks builds the programs of the clusters' networks, and returns
// their directories.
func (o *Options) buildNetworks(ctx context.Context) (dirs []string, err error) {
	for _, cluster := range o.Clusters {
		build := podNetworks()[o.NetworkFor(cluster)].build
		if build == nil {
			continue
		}
		dir, err := build(ctx, progress(o.Progress))
		if err != nil {
			return nil, err
		}
		if !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs, nil
}

// podNetworking sets up the clusters' CNI plugins and cloud networks, and assigns
// pod addresses for the networks that the bed models.
type podNetworking struct {
	layout
	store *stateStore
}

// connectNetworks configures the clusters' pod networks on their nodes.
func (pn *podNetworking) connectNetworks(ctx context.Context, s *State) error {
	if err := pn.makeVPC(ctx, s); err != nil {
		return err
	}
	return eachCluster(ctx, s, func(ctx context.Context, s *State, c *ClusterState) error {
		for _, n := range c.Nodes {
			if err := pn.connectNode(ctx, s, c, &n); err != nil {
				return err
			}
		}
		return pn.routePods(ctx, s, c)
	})
}

func (pn *podNetworking) connectNode(ctx context.Context, s *State, c *ClusterState, n *NodeState) error {
	if connect := c.network().connectNode; connect != nil {
		if err := connect(ctx, pn, s, c, n); err != nil {
			return fmt.Errorf("setting up network %s on %s/%s: %w", c.Network, c.Name, n.Name, err)
		}
	}
	return nil
}

func (pn *podNetworking) routePods(ctx context.Context, s *State, c *ClusterState) error {
	if route := c.network().route; route != nil {
		if err := route(ctx, pn, s, c); err != nil {
			return fmt.Errorf("routing network %s of cluster %s: %w", c.Network, c.Name, err)
		}
	}
	return nil
}

// unroutePods deletes the other nodes' routes to the pods of a removed node.
func (pn *podNetworking) unroutePods(c *ClusterState, gone *NodeState) error {
	routed := c.network().routedCIDRs
	if routed == nil {
		return nil
	}
	for _, n := range c.Nodes {
		err := host.WithHandle(pn.nodeNS(c.Name, n.Name), func(h *netlink.Handle) error {
			for _, cidr := range routed(c, gone) {
				if err := h.RouteDel(&netlink.Route{Dst: ipNet(cidr)}); err != nil && !errors.Is(err, unix.ESRCH) {
					return err
				}
			}
			return nil
		})
		if err != nil {
			return fmt.Errorf("deleting the routes of %s/%s to %s: %w", c.Name, n.Name, gone.Name, err)
		}
	}
	return nil
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// networkObjects returns the pod network's Kubernetes objects for some nodes.
func (c *ClusterState) networkObjects(nodes ...NodeState) (manifest string) {
	if objects := c.network().nodeObjects; objects != nil {
		for _, n := range nodes {
			manifest += objects(c, &n)
		}
	}
	return manifest
}

// applyNetwork creates the Kubernetes objects of a cluster's pod network.
func (cr *controlPlaneRunner) applyNetwork(ctx context.Context, s *State, c *ClusterState) error {
	if c.network().manifests == nil {
		return nil
	}
	manifests, err := c.network().manifests(cr.networks, s, c)
	if err != nil {
		return err
	}
	manifests[len(manifests)-1] += c.networkObjects(c.Nodes...)
	for i, manifest := range manifests {
		if i > 0 {
			if err := cr.executor.runTool(ctx, c.Name, "", "kubectl", "wait", "--for=condition=Established",
				"--timeout=2m", "crd", "--all"); err != nil {
				return err
			}
		}
		if err := cr.executor.runTool(ctx, c.Name, manifest, "kubectl", "apply", "--server-side",
			"--field-manager=testbed", "-f", "-"); err != nil {
			return fmt.Errorf("applying the objects of network %s in cluster %s: %w", c.Network, c.Name, err)
		}
	}
	return nil
}

// conflist is a CNI network configuration list.
type conflist struct {
	// file is the name in the node's CNI configuration directory. If it is empty,
	// the plugin writes its own configuration.
	file string

	Version      string `json:"cniVersion"`
	Name         string `json:"name"`
	DisableCheck bool   `json:"disableCheck,omitempty"`
	Plugins      []any  `json:"plugins"`
}

//go:embed kubernetes_proxy.yaml
var kubeProxyManifest string
