package install

import (
	"fmt"
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
)

// A cluster of one tainted node without a StorageClass, as kubeadm creates it, either
// gets complete options or the flag to add.
func TestPlanOnADefaultKubeadmCluster(t *testing.T) {
	const node = "podCIDRs: [10.244.0.0/24], taints: [{key: node-role.kubernetes.io/control-plane, effect: NoSchedule}]"
	for _, tc := range []struct{ plugin, podSubnet, mode, want string }{
		{"none", "10.244.0.0/16", "", "cni, API server api.east:6443, etcd on [n0]"},
		{"none", "", "", "pass --pod-cidr"},
		{"kindnet", "10.244.0.0/16", "", "pass --mode chained"},
		{"calico-node", "", "", "pass --mode chained"},
		{"kube-flannel-ds", "10.244.0.0/16", options.ModeChained, "chained, API server , etcd on [n0]"},
	} {
		c := clusterOf(t, map[string]string{
			"nodes": "[" + kubetest.Node("n0", "", node, "6.12.0") + "]", "daemonsets": kubetest.DaemonSets(tc.plugin, ""),
			"pods": "[]", "storageclasses": "[]",
			"kubeadm-config": `{apiVersion: v1, kind: ConfigMap, data: {ClusterConfiguration: "{controlPlaneEndpoint: ` +
				`'api.east:6443', networking: {serviceSubnet: 10.96.0.0/12, podSubnet: '` + tc.podSubnet + `'}}"}}`,
		})
		o := options.Options{ClusterName: "east", Mode: tc.mode, Etcd: options.Etcd{Token: "token"}}

		_, err := c.Plan(t.Context(), nil, &o, options.Planning{})
		if err == nil {
			err = o.Check()
		}
		if err == nil {
			err = c.preflight.CheckNetwork(t.Context(), o)
		}

		got := fmt.Sprintf("%s, API server %s, etcd on %v", o.Mode, o.APIServer, o.Etcd.Nodes)
		if err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, tc.want) {
			t.Errorf("%+v: got %s", tc, got)
		}
	}
}
