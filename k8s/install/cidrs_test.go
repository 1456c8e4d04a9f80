package install

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/internal/podnetwork"
	"causeway/k8s/install/internal/podstatus"
	"causeway/k8s/install/options"
)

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
		given, _ := prefixes(strings.Fields(tc[0]))
		actual, _ := prefixes(strings.Fields(tc[1]))
		check(tc[0], serviceCIDRProblem(s, given, actual), tc[2])
	}
}

func TestWaitGivesUpOnAnAgent(t *testing.T) {
	const invalid = "/etc/causeway/agent.yaml: node.podCIDRs"
	const early = "/etc/causeway/agent.yaml: kubernetes: node n has no InternalIP"
	set := kube.OfKind("apps/v1", "DaemonSet")
	set.SetAnnotations(map[string]string{"deprecated.daemonset.template.generation": "2"})
	for _, tc := range []struct {
		generation, message string
		restarts            int32
		want                bool
	}{
		{"2", invalid, 1, true}, {"1", invalid, 9, false}, {"2", early, 1, false}, {"2", "address in use", 4, true},
		{"2", "the kernel lacks bpf_loop (see docs/use/platforms.md#kernels)", 0, true},
	} {
		pod := corev1.Pod{Status: corev1.PodStatus{ContainerStatuses: []corev1.ContainerStatus{{
			Name: AgentContainer, RestartCount: tc.restarts, LastTerminationState: corev1.ContainerState{
				Terminated: &corev1.ContainerStateTerminated{ExitCode: 1, Message: tc.message},
			},
		}}},
			Labels: map[string]string{"pod-template-generation": tc.generation}}
		if got := podstatus.HopelessAgent(set.Unstructured, []corev1.Pod{pod}, nil); (got != "") != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}
