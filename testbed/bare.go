package testbed

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"causeway/testbed/internal/plan"
)

// A bare bed has Kubernetes clusters as people have them before they install Causeway: no agents, no store, and nodes that are not ready as they have no network, unless other CNI plugins
// are their network. What is installed finds on each node directories of that node alone, although all nodes are on one machine.

// errBare says that the bed has no such thing.
var errBare = errors.New("this test-bed is bare: agents and etcd run as pods once Causeway is installed; see kubectl -n causeway-system get pods")

// ofBare tells whether something is a bed's to kill and to start.
func (v Victim) ofBare() bool {
	return !slices.Contains([]string{kindAgent, kindKVStore, kindWireGuard, kindProxy}, v.Kind)
}

// host is a directory of a node that pods know by another path.
func (l kubeLayout) host(cluster, n, name string) string { return l.path(cluster, n, "host", name) }

// hostPaths are what hostPath volumes and persistent ones have of a node, less what is the machine's, as flags of a kubelet.
func (kr *kubeletRunner) hostPaths(s *State, cluster, n string) (flags []string) {
	for _, p := range [][2]string{
		{"/etc/cni/net.d", kr.kube().cni(cluster, n, "conf")},
		{"/opt/cni/bin", kr.kube().cni(cluster, n, "bin")},
		{"/run/causeway", kr.kube().host(cluster, n, "run")},
		// The default test-bed directory is under /run/causeway, and its programs
		// are the same on all nodes.
		{kr.binDir(), kr.binDir()},
		{"/run/wireguard", kr.kube().host(cluster, n, "wireguard")},
		{"/var/lib/causeway", kr.kube().host(cluster, n, "lib")},
		{"/var/lib/kubelet", kr.kubeletDir(cluster, n)},
		{ciliumRunDir, kr.kube().host(cluster, n, "cilium")},
		{"/sys/fs/bpf", kr.bpffs(cluster, n)},
		{"/sys/fs/cgroup", s.cgroup(plan.CgroupNode(cluster, n))},
		{volumesPath, filepath.Join(kr.kube().volumes(cluster), filepath.Base(volumesPath))},
	} {
		flags = append(flags, "--host-path="+p[0]+"="+p[1])
	}
	return flags
}

// prepareBareNode makes a node's own directories. The agent that is installed has its socket where the bed's commands look for one.
func (pn *podNetworking) prepareBareNode(cluster, n string) error {
	if err := os.MkdirAll(pn.kube().host(cluster, n, "run"), 0o700); err != nil {
		return err
	}
	return os.Symlink(filepath.Join("host", "run", "agent.sock"), pn.socket(cluster, n))
}

// startBareNodes starts the kubelets, and waits until all is well but that there may be no network yet.
func (kr *kubeletRunner) startBareNodes(ctx context.Context, s *State) error {
	if err := eachNode(ctx, s, kr.startKubelet); err != nil {
		return err
	}
	return eachCluster(ctx, s, func(ctx context.Context, _ *State, c *ClusterState) error {
		client, err := kr.controlPlanes.kubernetesHTTP(c)
		if err != nil {
			return err
		}
		defer client.CloseIdleConnections()
		first, err := kr.kubeletOf(c.Name, c.Nodes[0].Name)
		if err != nil {
			return err
		}
		return waitWell(ctx, "kubelet of "+c.Name+
			"/"+c.Nodes[0].Name, kr.kube().kubeletLog(c.Name, c.Nodes[0].Name), first, func(ctx context.Context) error {
			problems, err := notReady(ctx, client, c)
			if err != nil {
				return err
			}
			if !c.Chained {
				problems = slices.DeleteFunc(problems, withoutNetwork)
			}
			if len(problems) > 0 {
				return errors.New(strings.Join(problems, "; "))
			}
			return nil
		})
	})
}

// withoutNetwork tells whether a problem of a cluster is that it has no network.
func withoutNetwork(problem string) bool {
	return strings.Contains(problem, "NetworkPluginNotReady") || problem == dnsProblem
}

// kubeletOf returns the process of a node's kubelet as it is now.
func (kr *kubeletRunner) kubeletOf(cluster, node string) (*Process, error) {
	s, err := kr.readState()
	if err != nil {
		return nil, err
	}
	n, err := s.node(cluster, node)
	if err != nil {
		return nil, err
	}
	return n.Kubelet, nil
}

const kubeadmManifest = `---
apiVersion: v1
kind: ConfigMap
metadata:
  name: kubeadm-config
  namespace: kube-system
data:
  ClusterConfiguration: '{{.Kubeadm}}'
`

// kubeadmConfig is what kubeadm leaves in a cluster that it has made, as far as others read it: its ranges.
func kubeadmConfig(c *ClusterState) (string, error) {
	config, err := json.Marshal(map[string]any{
		"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "ClusterConfiguration", "clusterName": c.Name,
		"networking": map[string]string{"dnsDomain": clusterDomain, "podSubnet": joined(c.PodCIDRs()), "serviceSubnet": joined(c.serviceCIDRs())},
	})
	if err != nil {
		return "", fmt.Errorf("the configuration of cluster %s: %w", c.Name, err)
	}
	return string(config), nil
}
