package install

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
)

func TestStoreRunsBeforeCloudController(t *testing.T) {
	taint := corev1.Taint{
		Key: "node.cloudprovider.kubernetes.io/uninitialized", Value: "true", Effect: corev1.TaintEffectNoSchedule,
	}
	if node := testClusterNode("a", "", taint); !canRunMember(&node) {
		t.Error("an uninitialized node is not chosen")
	}
	pod := podOf(t, sample.Minimal(), naming.StoreComponent).Spec
	if pod.NodeSelector[corev1.LabelOSStable] != "linux" {
		t.Errorf("etcd could be scheduled on Windows with the node selector %v", pod.NodeSelector)
	}
	if !slices.Contains(pod.Tolerations,
		corev1.Toleration{Key: taint.Key, Operator: corev1.TolerationOpExists, Effect: taint.Effect}) {
		t.Errorf("etcd would stay Pending with the tolerations %v", pod.Tolerations)
	}
}
