package policies

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/watch"
	"causeway/policy"
)

func TestPolicyThatCiliumIgnoresSaysSo(t *testing.T) {
	for setting, p := range map[string]*policy.Policy{
		"enable-k8s-cluster-network-policy": {Ref: policy.Ref{Kind: policy.KindClusterNetworkPolicy}},
		"enable-host-firewall": {
			Ref: policy.Ref{Kind: policy.KindCiliumClusterwide}, Specs: []policy.Spec{{Nodes: &policy.Reference{}}},
		},
	} {
		for _, value := range []string{"", "true"} {
			mode := watch.CiliumPolicyMode("kube-system", map[string]string{setting: value}, corev1.PodSpec{})
			got := strings.Join(ciliumPrimary.warnings(p, mode), "; ")

			says := strings.HasPrefix(got, "nothing enforces it") && strings.Contains(got, setting)
			if says != (value == "") {
				t.Errorf("with %s=%s, the policy has the warning %q", setting, value, got)
			}
		}
	}
}

func TestPolicyForAnotherNodesPodsLoadsTheSourceCheck(t *testing.T) {
	onNode(t, func(n *testNode) {
		n.config.Node.Chained = true
		n.restart()
		n.pod("east", "client", "10.1.1.2")

		n.apply(knp("elsewhere", "ingress: []"))
		if n.kernel.loaded {
			n.Error("the programs are loaded for a policy that the plugin enforces")
		}

		n.apply(cnp("elsewhere", "ingress: [{fromEndpoints: [{matchLabels: {app: friend}}]}]"))
		if !n.kernel.loaded {
			n.Error("the client can send from the IP of friend")
		}
	})
}
