package testbed

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"causeway/testbed/internal/host"
	"causeway/testbed/internal/plan"
)

// The aws network runs Amazon's own CNI plugins and host setup, from the module
// in testbed/thirdparty/awscni. Only ipamd, which talks to EC2, is replaced.

const (
	awsModule = "testbed/thirdparty/awscni"
	// awsHelper is the module's program that stands in for ipamd.
	awsHelper = "fake-ipamd"
	// secondaryENI is the node's name for its second interface in the VPC.
	secondaryENI  = "eth2"
	awsCNIVersion = "0.4.0"
)

// noDefaultStorageClass is as in clusters created with EKS 1.30 or later.
const noDefaultStorageClass = `---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: standard}
provisioner: kubernetes.io/host-path
`

func awsNetwork() podNetwork {
	needs := vpcCommands()
	needs["iptables"] = "iptables"
	return podNetwork{
		needs: needs, managed: true, ipv4Only: true, noNodeCIDR: true, podCIDRs: subnetCIDRs,
		ipam: &ipam{
			pools: subnetPools,
			add: func(ctx context.Context, pn *podNetworking, a attachment) ([]byte, error) {
				if err := pn.assignInVPC(ctx, a.cluster.nics(a.node)[awsDevice(a)], a.Address); err != nil {
					return nil, err
				}
				return pn.runAWSPlugin(ctx, "ADD", a)
			},
			del: func(ctx context.Context, pn *podNetworking, a attachment) error {
				_, err := pn.runAWSPlugin(ctx, "DEL", a)
				return errors.Join(err, pn.unassignInVPC(ctx, a.cluster.nics(a.node)[awsDevice(a)], a.Address))
			},
		},
		build: func(ctx context.Context, tell func(string, ...any)) (string, error) {
			return buildTools(ctx, awsModule, tell, "./"+awsHelper, "tool")
		},
		prepareNode: prepareAWSNode,
		connectNode: connectAWSNode,
		describeNode: func(c *ClusterState, n *NodeState) (map[string]string, string) {
			return map[string]string{"eks.amazonaws.com/nodegroup": "default", "eks.amazonaws.com/capacityType": "ON_DEMAND"},
				fmt.Sprintf("aws:///us-east-1a/i-%08x%09x", c.ID, nodeNumber(n.Name))
		},
		manifests: func(*podNetworking, *State, *ClusterState) ([]string, error) {
			return []string{standInDaemonSet("kube-system", "aws-node", standInContainer("aws-node",
				"AWS_VPC_K8S_CNI_EXTERNALSNAT=false", "AWS_VPC_K8S_CNI_RANDOMIZESNAT=prng", "AWS_VPC_K8S_CNI_CUSTOM_NETWORK_CFG=false", "ENABLE_POD_ENI=false")) + noDefaultStorageClass}, nil
		},
	}
}

// awsDevice returns the device number of the ENI that owns a pod's address.
// Odd addresses, which include the first, are on the secondary ENI.
func awsDevice(a attachment) int { return int(a.Address.As4()[3] % 2) }

func (pn *podNetworking) awsPlugin(c *ClusterState, n *NodeState) map[string]any {
	return map[string]any{
		"name": "aws-cni", "type": "aws-cni", "vethPrefix": "eni", "mtu": strconv.Itoa(underlayMTU), "podSGEnforcingMode": "strict",
		"pluginLogFile": pn.path(c.Name, n.Name, "aws-cni.log"), "pluginLogLevel": "INFO",
	}
}

func prepareAWSNode(pn *podNetworking, c *ClusterState, n *NodeState) (conflist, error) {
	list := conflist{file: "10-aws.conflist", Version: awsCNIVersion, Name: "aws-cni", DisableCheck: true, Plugins: []any{
		pn.awsPlugin(c, n),
		// As in any IPv4 cluster without IPv6 egress, this plugin is disabled.
		map[string]any{
			"name": "egress-cni", "type": "egress-cni", "mtu": strconv.Itoa(underlayMTU), "enabled": "false",
			"pluginLogFile": pn.path(c.Name, n.Name, "egress-cni.log"), "pluginLogLevel": "INFO",
		},
		map[string]any{"type": "portmap", "capabilities": map[string]bool{"portMappings": true}, "snat": true},
	}}
	egress := append([]string{"env"}, append(pn.awsEnviron(c, n), filepath.Join(pn.binDir(), "egress-cni-plugin"))...)
	return list, errors.Join(
		pn.installPlugin(c, n, "aws-cni"),
		pn.installCommand(c, n, "egress-cni", egress...),
		pn.linkPlugins(c, n, "portmap"))
}

func connectAWSNode(ctx context.Context, pn *podNetworking, s *State, c *ClusterState, n *NodeState) error {
	ns := pn.nodeNS(c.Name, n.Name)
	eni := c.nics(n)[1]
	// Amazon Linux 2 filters strictly, and aws-node relaxes the primary interface.
	if err := setSysctls(ns, "ipv4/conf/default/rp_filter=1", "ipv4/conf/"+plan.UplinkName+"/rp_filter=2", "ipv4/conf/lo/rp_filter=0"); err != nil {
		return err
	}
	if s.hasKubernetes() {
		// On EC2, the primary interface is also the route to the internet.
		if err := setSysctls(ns, "ipv4/conf/"+publicName+"/rp_filter=2"); err != nil {
			return err
		}
	}
	err := runIP(ctx, pn.underlayNS(), fmt.Sprintf("link add %s master %s up type veth peer name %s address %s netns %s",
		eni.port, plan.BridgeName, secondaryENI, macOf(ns, secondaryENI), ns))
	if err != nil {
		return err
	}
	if err := pn.joinVPC(ctx, s, c, n); err != nil {
		return err
	}
	_, err = pn.runAWSHelper(ctx, c, n, nil, nil, "setup", "--subnet", c.subnet().String(),
		"--primary", plan.UplinkName, "--primary-address", n.Address.String(), "--secondary", secondaryENI, "--secondary-address", eni.address.String())
	return err
}

// runAWSPlugin calls the real plugin, with an ipamd that hands out a.Address.
func (pn *podNetworking) runAWSPlugin(ctx context.Context, command string, a attachment) (result []byte, err error) {
	if a.config == nil {
		plugin := pn.awsPlugin(a.cluster, a.node)
		plugin["cniVersion"] = awsCNIVersion
		if a.config, err = json.Marshal(plugin); err != nil {
			return nil, err
		}
	}
	namespace, name, _ := strings.Cut(a.Pod, "/")
	env := []string{
		"CNI_COMMAND=" + command, "CNI_CONTAINERID=" + a.Sandbox, "CNI_NETNS=" + a.netns, "CNI_IFNAME=" + podInterface,
		"CNI_PATH=" + pn.kube().cni(a.Cluster, a.Node, "bin"),
		fmt.Sprintf("CNI_ARGS=IgnoreUnknown=1;K8S_POD_NAMESPACE=%s;K8S_POD_NAME=%s;K8S_POD_INFRA_CONTAINER_ID=%s", namespace, name, a.Sandbox),
	}
	return pn.runAWSHelper(ctx, a.cluster, a.node, env, a.config, "serve", "--address", a.Address.String(), "--device",
		strconv.Itoa(awsDevice(a)),
		filepath.Join(pn.binDir(), "routed-eni-cni-plugin"))
}

func (pn *podNetworking) runAWSHelper(
	ctx context.Context, c *ClusterState, n *NodeState, env []string, input []byte, args ...string,
) ([]byte, error) {
	cmd := exec.CommandContext(ctx, filepath.Join(pn.binDir(), awsHelper), args...)
	// The user's AWS settings must have no effect.
	cmd.Env = slices.Concat(env, pn.awsEnviron(c, n), []string{"PATH=" + os.Getenv("PATH")})
	var out, problems bytes.Buffer
	cmd.Stdin = bytes.NewReader(input)
	cmd.Stdout = &out
	cmd.Stderr = &problems
	if err := host.InNS(pn.nodeNS(c.Name, n.Name), cmd.Run); err != nil {
		return nil, fmt.Errorf("%s %s: %w: %s", awsHelper, args[0], err, strings.TrimSpace(out.String()+problems.String()))
	}
	return out.Bytes(), nil
}

// awsEnviron keeps the files of Amazon's programs inside the test-bed. The
// programs link the SDK's metadata client but never call it; it is disabled in
// case a later version does.
func (pn *podNetworking) awsEnviron(c *ClusterState, n *NodeState) []string {
	return []string{
		"AWS_EC2_METADATA_DISABLED=true", fmt.Sprint("AWS_VPC_ENI_MTU=", underlayMTU),
		"AWS_VPC_K8S_CNI_LOG_FILE=" + pn.path(c.Name, n.Name, "ipamd.log"),
		"XTABLES_LOCKFILE=" + pn.path(c.Name, n.Name, "xtables.lock"),
	}
}
