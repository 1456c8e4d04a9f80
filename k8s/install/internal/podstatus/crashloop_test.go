package podstatus

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
)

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
			Name: naming.AgentContainer, RestartCount: tc.restarts, LastTerminationState: corev1.ContainerState{
				Terminated: &corev1.ContainerStateTerminated{ExitCode: 1, Message: tc.message},
			},
		}}},
			Labels: map[string]string{"pod-template-generation": tc.generation}}
		if got := HopelessAgent(set.Unstructured, []corev1.Pod{pod}, nil); (got != "") != tc.want {
			t.Errorf("%+v: got %q", tc, got)
		}
	}
}
