package detect

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/options"
	"causeway/k8s/settings"
	"causeway/policy"
)

func TestServiceCIDRsFromARejection(t *testing.T) {
	const rejection = `{apiVersion: v1, kind: Status, status: Failure, code: 422, reason: Invalid, message: 'Service "causeway-x" is invalid: spec.clusterIPs: ` +
		`Invalid value: []string{"192.0.2.1"}: failed to allocate IP 192.0.2.1: the provided IP (192.0.2.1) is not in the valid range. The range of valid IPs is 172.20.0.0/16'}`
	var o options.Options
	err := detectorOf(t,
		map[string]string{"kubernetes": kubetest.Forbidden, "services": rejection}).detectServiceCIDRs(t.Context(), &o)
	if got := fmt.Sprint(o.ServiceCIDRs); err != nil || got != "[172.20.0.0/16]" {
		t.Errorf("got %s, %v", got, err)
	}
}

func TestWrongCIDRs(t *testing.T) {
	s := podnetwork.Survey{
		Pods: kubetest.Decoded[[]corev1.Pod](t, kubetest.Pods("10.1.1.5")),
		Nodes: kubetest.Decoded[[]corev1.Node](t, `[{spec: {podCIDRs: [10.1.1.0/24, "fd00:1::/64"]},
			status: {addresses: [{type: InternalIP, address: 10.200.0.1}]}}]`),
	}
	check := func(given, got, want string) {
		if !strings.Contains(got, want) || (want == "" && got != "") {
			t.Errorf("%s: got %q, want %q", given, got, want)
		}
	}
	for given, want := range map[string]string{
		"podCIDRs: [10.1.0.0/16, 'fd00:1::/48']":          "",
		"podCIDRs: [10.1.0.0/16]":                         "fd00:1::/64",
		"podCIDRs: [10.1.1.0/25, 'fd00:1::/48']":          "10.1.1.0/24",
		"podCIDRs: [10.0.0.0/8, 'fd00:1::/48']":           "10.200.0.1",
		"{routeByAddress: true, podCIDRs: [10.0.0.0/8]}":  "",
		"{routeByAddress: true, podCIDRs: [10.2.0.0/16]}": "10.1.1.5",
	} {
		check(given, podCIDRProblem(s, kubetest.Decoded[options.Options](t, given)), want)
	}
	for _, tc := range [][3]string{ // given, actual, problem
		{"10.96.0.0/12", "10.96.0.0/16", ""},
		{"10.96.0.0/24", "10.96.0.0/16", "use 10.96.0.0/16"},
		{"10.96.0.0/16", "10.96.0.0/16 fd00:2::/112", "fd00:2::/112"},
		{"10.96.0.0/16 fd00:2::/112", "10.96.0.0/16", "use 10.96.0.0/16"},
		{"10.96.0.0/16 fd00:2::/112", "10.96.0.1/32", ""},
		{"10.1.0.0/16", "", "10.1.1.5"},
		{"10.200.0.0/16", "", "10.200.0.1"},
	} {
		given, _ := ParsePrefixes(strings.Fields(tc[0]))
		actual, _ := ParsePrefixes(strings.Fields(tc[1]))
		check(tc[0], serviceCIDRProblem(s, given, actual), tc[2])
	}
}

func TestEnvoyConfigsThatNothingEnforcesAreRejected(t *testing.T) {
	const ciliums = "[{apiVersion: cilium.io/v2, kind: CiliumEnvoyConfig, metadata: {name: login}}]"
	const ours = "[{apiVersion: cilium.io/v2, kind: CiliumEnvoyConfig, metadata: {name: login}, status: {}}]"
	for _, c := range []struct {
		objects, plugin string
		chained         bool
		want            string
	}{
		{objects: "[]"},
		{objects: kubetest.Forbidden},
		{objects: ciliums},
		{objects: ours, chained: true},
		{objects: ciliums, chained: true, plugin: "cilium"},
		{objects: ciliums, chained: true, plugin: "kindnet", want: "Cilium was not found"},
	} {
		var o options.Options
		if c.chained {
			o.Mode = options.ModeChained
		}
		det := detectorOf(t, kubetest.WithCilium(c.plugin, "", "", map[string]string{"ciliumenvoyconfigs": c.objects}))
		err := det.CheckEnvoyConfigs(t.Context(), o)
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%+v: got %v", c, err)
		}
	}
}

// The labels, annotations and versions are those of each distribution's nodes.
func TestCNIDirsOfDistributions(t *testing.T) {
	node := func(kubelet string, labels, annotations map[string]string) *corev1.Node {
		return &corev1.Node{
			Labels: labels, Annotations: annotations,
			Status: corev1.NodeStatus{NodeInfo: corev1.NodeSystemInfo{KubeletVersion: kubelet}},
		}
	}
	flannel := map[string]string{"flannel.alpha.coreos.com/backend-type": "vxlan"}
	const k3sConf = "/var/lib/rancher/k3s/agent/etc/cni/net.d"
	for _, tc := range []struct {
		node *corev1.Node
		want cniDirs
	}{
		{node("v1.34.1", nil, flannel), cniDirs{}}, // kubeadm
		{node("v1.33.5-gke.1080000", map[string]string{"cloud.google.com/gke-nodepool": "default-pool"}, nil), cniDirs{bin: "/home/kubernetes/bin"}},
		{node("v1.33.1+k3s1", nil, flannel), cniDirs{"/var/lib/rancher/k3s/data/cni", k3sConf}},
		{node("v1.30.6+k3s1", nil, flannel), cniDirs{"/var/lib/rancher/k3s/data/cni", k3sConf}},
		{node("v1.30.5+k3s1", nil, flannel), cniDirs{"/var/lib/rancher/k3s/data/current/bin", k3sConf}},
		{node("v1.31.1+k3s1", nil, flannel), cniDirs{"/var/lib/rancher/k3s/data/current/bin", k3sConf}},
		{node("v1.33.1+k3s1", nil, nil), cniDirs{}}, // with another plugin
		{node("v1.33.1+rke2r1", nil, flannel), cniDirs{}},
	} {
		if got := cniDirsOf(tc.node); got != tc.want {
			t.Errorf("%s %v: %+v, want %+v", tc.node.Status.NodeInfo.KubeletVersion, tc.node.Labels, got, tc.want)
		}
	}
}

func TestPolicyModeIsReported(t *testing.T) {
	const always = "enable-policy: always"
	for name, c := range map[string]struct {
		config, option, warning string
		more                    map[string]string
	}{
		"default":    {},
		"always":     {always, "", "always, following Cilium (kube-system/cilium-config)", nil},
		"audit":      {"policy-audit-mode: 'true'", "", "default with audit", nil},
		"weaker":     {always, "default", "but Cilium's is always", nil},
		"stricter":   {"", "always", "between clusters is denied", nil},
		"unreadable": {always, "", "unreadable", map[string]string{"cilium-config": kubetest.Forbidden}},
	} {
		det := detectorOf(t, kubetest.WithCilium("cilium", "v1.20.2", c.config, c.more))
		o := options.Options{Mode: options.ModeChained, Policy: settings.Policy{Mode: policy.Enforcement(c.option)}}
		var f Findings
		err := det.DescribePolicyMode(t.Context(), o, &f)
		if err != nil || !strings.Contains(fmt.Sprint(f.Warnings), c.warning) || (c.warning == "" && f.Warnings != nil) {
			t.Errorf("%s: %q, %v", name, f, err)
		}
	}
}

func TestModeBesideAStrictPluginIsReported(t *testing.T) {
	det := detectorOf(t, map[string]string{"daemonsets": `[{metadata: {name: aws-node, labels: {k8s-app: aws-node}},
		spec: {template: {spec: {hostNetwork: true, containers: [{env: [{name: NETWORK_POLICY_ENFORCING_MODE, value: strict}]}]}}}}]`})

	var f Findings
	err := det.DescribePolicyMode(t.Context(), options.Options{Mode: options.ModeChained}, &f)
	if err != nil || len(f.Warnings) != 1 || !strings.Contains(f.Warnings[0], "between clusters is denied") {
		t.Errorf("%q, %v", f, err)
	}
}

// detectorOf returns a detector for the objects of [kubetest.Serve].
func detectorOf(t *testing.T, objects map[string]string) Detector {
	t.Helper()
	client, err := kube.Open(kubetest.Serve(t, objects))
	if err != nil {
		t.Fatal(err)
	}
	return New(client)
}
