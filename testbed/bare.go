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

// A bare bed has Kubernetes clusters without Causeway: no agents and no etcd. Its
// nodes are NotReady unless another CNI plugin provides the pod network. Although
// all nodes share one machine, each has its own host directories.

// errBare reports a component that a bare bed does not have.
var errBare = errors.New("this test-bed is bare: agents and etcd run as pods once Causeway is installed; see kubectl -n causeway-system get pods")

// checkManaged checks that the bed manages a component, and so can kill and start it.
func (v Victim) checkManaged() bool {
	return !slices.Contains([]string{kindAgent, kindKVStore, kindWireGuard, kindProxy}, v.Kind)
}

// host returns a node's directory behind a hostPath.
func (l kubeLayout) host(cluster, n, name string) string { return l.path(cluster, n, "host", name) }

// hostPaths returns the kubelet flags that map hostPath and persistent volumes to
// a node's directories. Other paths are shared with the machine.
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

// prepareBareNode creates a node's directories, so that the bed's commands find
// the socket of an installed agent.
func (pn *podNetworking) prepareBareNode(cluster, n string) error {
	if err := os.MkdirAll(pn.kube().host(cluster, n, "run"), 0o700); err != nil {
		return err
	}
	return os.Symlink(filepath.Join("host", "run", "agent.sock"), pn.socket(cluster, n))
}

// startBareNodes starts the kubelets, and waits until the cluster is healthy
// except for a missing pod network.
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
		return waitHealthy(ctx, "kubelet of "+c.Name+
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

// withoutNetwork reports whether a problem is due to a missing pod network.
func withoutNetwork(problem string) bool {
	return strings.Contains(problem, "NetworkPluginNotReady") || problem == dnsProblem
}

// kubeletOf returns a node's current kubelet process.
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

// kubeadmConfig is the part of kubeadm's ConfigMap that other tools read: the CIDRs.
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
