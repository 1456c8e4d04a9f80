package install

import (
	"fmt"
	"maps"
	"net/netip"
	"strings"
	"testing"

	"causeway/k8s/install/internal/etcdstore"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
)

func TestAdapt(t *testing.T) {
	type objects = map[string]string
	const kubeadm = `{apiVersion: v1, kind: ConfigMap, data: {ClusterConfiguration: "networking: {podSubnet: 10.244.0.0/16}"}}`
	const pools = "[{metadata: {name: a}, spec: {cidr: 192.168.0.0/16, vxlanMode: Always}}, {spec: {cidr: 'fd00::/48'}}, {spec: {cidr: 203.0.113.0/24, allowedUses: [LoadBalancer]}}]"
	calico := objects{
		"nodes": kubetest.ThreeNodes("", true), "ippools": pools, "ipamblocks": "[{}]", "kubeadm-config": kubeadm,
	}
	for name, tc := range map[string]struct {
		objects objects
		given   options.Options
		// want is RouteByAddress, PodCIDRs, VXLANPort, the WireGuard ports, Members and StoreNodes.
		want string
		// findings holds substrings of the findings, and warnings counts the
		// warnings.
		findings []string
		warnings int
	}{
		"kubeadm": {
			objects: objects{"nodes": kubetest.ThreeNodes("", true), "kubeadm-config": kubeadm, "pods": kubetest.Pods("10.244.0.5")},
			want:    "false [10.244.0.0/16] 0 [] 0 []",
		},
		"new EKS": {
			objects: objects{"nodes": "[" + kubetest.Node("n0", "", "", "6.1.0") + "]", "daemonsets": kubetest.DaemonSets("aws-node", ""), "pods": kubetest.Pods("192.168.7.9"), "storageclasses": "[{metadata: {name: gp2}}]"},
			want:    "true [] 0 [] 1 [n0]", findings: []string{"AWS VPC CNI", "one member", "no default StorageClass", "VPC security groups"}, warnings: 2,
		},
		"EKS with policies": {
			objects: objects{"nodes": kubetest.ThreeNodes("", false), "daemonsets": kubetest.DaemonSets("aws-node", "args: [--enable-network-policy=true]")},
			want:    "true [] 0 [] 0 []", warnings: 1,
		},
		"EKS with aws-node turned off": {
			objects: objects{"nodes": kubetest.ThreeNodes("", true), "kubeadm-config": kubeadm, "daemonsets": "[{metadata: {name: aws-node}, status: {observedGeneration: 2}}]"},
			want:    "false [10.244.0.0/16] 0 [] 0 []",
		},
		"AKS node subnet": {
			objects: objects{"nodes": kubetest.ThreeNodes(podnetwork.LabelAKS+": mc", false), "pods": kubetest.Pods("10.224.0.9"), "daemonsets": kubetest.DaemonSets("azure-npm", "")},
			want:    "true [] 0 [] 0 []", findings: []string{"plugin: Azure CNI\n"},
		},
		"AKS overlay": {
			objects: objects{"nodes": kubetest.ThreeNodes(podnetwork.LabelAKSNetwork+": overlay", false), "nodenetworkconfigs": "[{status: {networkContainers: [{subnetAddressSpace: 10.240.0.0/18}]}}, {status: {networkContainers: [{subnetAddressSpace: 10.240.0.0/18}]}}]"},
			want:    "true [10.240.0.0/18] 0 [] 0 []", findings: []string{"Azure CNI Overlay"},
		},
		"Calico IPAM": {
			objects: calico,
			want:    "true [192.168.0.0/16] 4799 [] 0 []", findings: []string{"4789 is used by Calico"},
		},
		"flags win": {
			objects: calico, given: options.Options{VXLANPort: 5000, PodCIDRs: []netip.Prefix{netip.MustParsePrefix("192.168.0.0/18")}, Etcd: options.Etcd{Members: 3}},
			want: "true [192.168.0.0/18] 5000 [] 3 []",
		},
		"Calico with host-local": {
			objects: objects{"nodes": kubetest.ThreeNodes("", true), "daemonsets": kubetest.DaemonSets("calico-node", ""), "kubeadm-config": kubeadm},
			want:    "false [10.244.0.0/16] 0 [] 0 []",
		},
		"unknown IPAM": {
			objects: objects{"nodes": kubetest.ThreeNodes("", true), "kubeadm-config": kubeadm, "pods": kubetest.Pods("10.32.0.4")},
			want:    "true [] 0 [] 0 []", findings: []string{"pod default/web has the address 10.32.0.4"},
		},
		"GKE": {
			objects: objects{"nodes": kubetest.ThreeNodes("", true), "pods": "[{spec: {hostNetwork: true, containers: [{command: [sh, -c, 'exec kube-proxy --cluster-cidr=10.244.0.0/14 --v=2']}]}}]"},
			want:    "false [10.244.0.0/14] 0 [] 0 []",
		},
		"kube-proxy has a wrong CIDR": {
			objects: objects{"nodes": kubetest.ThreeNodes("", true), "daemonsets": kubetest.DaemonSets("kube-proxy", "args: [--cluster-cidr=10.1.0.0/16]")},
			want:    "true [] 0 [] 0 []", findings: []string{"--pod-cidr"},
		},
		"Cilium's cluster pool": {
			objects:  objects{"nodes": kubetest.ThreeNodes("", false), "daemonsets": kubetest.DaemonSets("cilium", ""), "cilium-config": "{apiVersion: v1, kind: ConfigMap, data: {ipam: cluster-pool, cluster-pool-ipv4-cidr: 10.16.0.0/12 10.8.0.0/16}}"},
			want:     "true [10.8.0.0/16 10.16.0.0/12] 0 [51881 51882] 0 []",
			warnings: 1,
		},
		"WireGuard's port is taken": {
			objects:  objects{"nodes": kubetest.ThreeNodes("", false), "daemonsets": kubetest.DaemonSets("cilium", ""), "cilium-config": "{apiVersion: v1, kind: ConfigMap, data: {enable-wireguard: 'true'}}"},
			want:     "true [] 0 [51881 51882] 0 []",
			warnings: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			all := objects{
				"kubernetes":     "{apiVersion: networking.k8s.io/v1, kind: ServiceCIDR, spec: {cidrs: [10.96.0.0/16]}}",
				"storageclasses": "[{metadata: {name: standard, annotations: {" + etcdstore.AnnotationDefaultClass + ": 'true'}}}]",
			}
			maps.Copy(all, tc.objects)
			o := tc.given
			o.Mode = options.ModeChained
			f, err := clusterOf(t, all).Adapt(t.Context(), &o, false)
			if err != nil {
				t.Fatal(err)
			}
			if got := fmt.Sprint(o.RouteByAddress, o.PodCIDRs, o.VXLANPort, o.Ports.WireGuard, o.Etcd.Members,
				o.Etcd.Nodes); got != tc.want {
				t.Errorf("got options %s, want %s", got, tc.want)
			}
			findings := strings.Join(append(f.Detected, f.Warnings...), "\n")
			for _, want := range tc.findings {
				if !strings.Contains(findings, want) {
					t.Errorf("%q is not in:\n%s", want, findings)
				}
			}
			if len(f.Warnings) != tc.warnings {
				t.Errorf("got warnings %q, want %d", f.Warnings, tc.warnings)
			}
		})
	}
}
