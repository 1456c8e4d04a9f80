package podstatus

import (
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/kubetest"
)

func TestReasons(t *testing.T) {
	pod := func(node string, conditions []corev1.PodCondition, containers ...corev1.ContainerStatus) corev1.Pod {
		return corev1.Pod{
			Name: "causeway-etcd-0", Spec: corev1.PodSpec{NodeName: node},
			Status: corev1.PodStatus{Conditions: conditions, ContainerStatuses: containers},
		}
	}
	ready := []corev1.PodCondition{{Type: corev1.PodReady, Status: corev1.ConditionTrue}}
	waiting := func(reason, message string) corev1.ContainerStatus {
		return corev1.ContainerStatus{
			Name:  "etcd",
			State: corev1.ContainerState{Waiting: &corev1.ContainerStateWaiting{Reason: reason, Message: message}},
		}
	}
	crashed := waiting("CrashLoopBackOff", "back-off 10s restarting failed container")
	crashed.LastTerminationState.Terminated = &corev1.ContainerStateTerminated{
		ExitCode: 1, Message: "starting\nerror: no space left\n",
	}
	again := corev1.ContainerStatus{
		Name: "agent", Ready: true, LastTerminationState: crashed.LastTerminationState,
		State: corev1.ContainerState{Running: &corev1.ContainerStateRunning{}},
	}
	for want, pods := range map[string][]corev1.Pod{
		"": {pod("node1", ready, again), pod("node2", nil, waiting("ContainerCreating", "")), pod("node3", nil)},
		"causeway-etcd-0: it cannot be scheduled: 0/2 nodes are available": {pod("", []corev1.PodCondition{{Type: corev1.PodScheduled, Status: corev1.ConditionFalse, Message: "0/2 nodes are available"}})},
		"node1: etcd: exit code 1: error: no space left; node2: etcd: ImagePullBackOff: no such image": {
			pod("node2", nil, waiting("ImagePullBackOff", "no such image")), pod("node1", nil, crashed),
		},
		"a: etcd: x; b: etcd: x; c: etcd: x; and 1 more": {
			pod("d", nil, waiting("x", "")), pod("c", nil, waiting("x", "")), pod("b", nil, waiting("x", "")),
			pod("a", nil, waiting("x", "")),
		},
	} {
		if got := Reasons(pods, nil); got != want {
			t.Errorf("got  %q\nwant %q", got, want)
		}
	}
	if got := Tail(strings.Repeat("ä", 1000)); len(got) > maxReasonLength+len("…") || !strings.HasPrefix(got, "…ä") {
		t.Errorf("a long message is %d bytes: %.20s", len(got), got)
	}
}

func TestReasonNamesAMissingNodeIP(t *testing.T) {
	crashed := corev1.ContainerStatus{
		Name: "etcd", State: corev1.ContainerState{Terminated: &corev1.ContainerStateTerminated{ExitCode: 1}},
	}
	for ip, want := range map[string]bool{"": true, "192.0.2.1": false} {
		pod := corev1.Pod{
			Spec:   corev1.PodSpec{HostNetwork: true},
			Status: corev1.PodStatus{HostIP: ip, ContainerStatuses: []corev1.ContainerStatus{crashed}},
		}
		if got := Reason(&pod, ""); strings.Contains(got, "--node-ip") != want {
			t.Errorf("host IP %q: %s", ip, got)
		}
	}
}

func TestMissingDefaultImageNamesTheFlag(t *testing.T) {
	pods := kubetest.Decoded[[]corev1.Pod](t, `[{status: {containerStatuses: [{state: {waiting: {reason: ErrImageNeverPull}}}]}}]`)
	if got := Reasons(pods, nil); !strings.Contains(got, "--image") {
		t.Errorf("got %q, want a reason that names --image", got)
	}
}
