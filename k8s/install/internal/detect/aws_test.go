package detect

import (
	"slices"
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
)

func TestAWSWarnings(t *testing.T) {
	type objects = map[string]string
	const podENI = "{name: ENABLE_POD_ENI, value: 'true'}"
	onAWS := "[" + kubetest.Node("n0", "", "providerID: 'aws:///a/i-1'", "6.1.0") + "]"
	balancer := options.Transit{Service: options.TransitLoadBalancer}
	for name, tc := range map[string]struct {
		objects objects
		transit options.Transit
		want    string
	}{
		"plain EKS": {objects: objects{"daemonsets": kubetest.DaemonSets("aws-node", ""), "nodes": onAWS}},
		"strict security groups": {
			objects: objects{"daemonsets": kubetest.DaemonSets("aws-node", "env: ["+podENI+"]")}, want: "MODE=standard",
		},
		"standard security groups": {objects: objects{"daemonsets": kubetest.DaemonSets("aws-node",
			"env: ["+podENI+", {name: POD_SECURITY_GROUP_ENFORCING_MODE, value: standard}]")}},
		"policy agent": {
			objects: objects{"daemonsets": kubetest.DaemonSets("aws-node", "args: [--enable-network-policy=true]")},
			want:    "254.0.0.0/7",
		},
		"transit elsewhere": {objects: objects{"nodes": kubetest.ThreeNodes("", true)}, transit: balancer},
		"transit through the cloud provider": {
			objects: objects{"nodes": onAWS}, transit: balancer, want: "--transit-tcp-only",
		},
		"the same without UDP": {
			objects: objects{"nodes": onAWS}, transit: options.Transit{Service: options.TransitLoadBalancer, TCPOnly: true},
		},
		"transit through the controller": {
			objects: objects{"nodes": onAWS, "elbv2.k8s.aws": "{apiVersion: v1, kind: APIGroup}"}, transit: balancer,
			want: "internal by default",
		},
		"the same with a scheme": {
			objects: objects{"nodes": onAWS, "elbv2.k8s.aws": "{apiVersion: v1, kind: APIGroup}"},
			transit: options.Transit{Service: options.TransitLoadBalancer, Annotations: map[string]string{awsScheme: "internal"}},
		},
	} {
		o := options.Options{Mode: options.ModeChained, Transit: tc.transit}
		got := detectorOf(t, tc.objects).AWSWarnings(t.Context(), o)
		wanted := func(warning string) bool { return tc.want != "" && strings.Contains(warning, tc.want) }
		if len(got) != min(1, len(tc.want)) || (len(got) > 0 && !slices.ContainsFunc(got, wanted)) {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
