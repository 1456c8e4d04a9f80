package etcdstore

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/sample"
)

func testClusterNode(name, zone string, taints ...corev1.Taint) corev1.Node {
	return corev1.Node{
		Name: name, Labels: map[string]string{corev1.LabelOSStable: "linux", corev1.LabelHostname: name, corev1.LabelTopologyZone: zone},
		Spec: corev1.NodeSpec{Taints: taints},
	}
}

func TestChooseNodes(t *testing.T) {
	taint := func(key string, effect corev1.TaintEffect) corev1.Taint {
		return corev1.Taint{Key: key, Effect: effect}
	}
	cordoned := testClusterNode("a0", "a")
	cordoned.Spec.Unschedulable = true
	nodes := []corev1.Node{
		testClusterNode("b1", "b"), testClusterNode("a2", "a"), cordoned, testClusterNode("a1", "a"),
		testClusterNode("b0", "b", taint("gpu", corev1.TaintEffectNoSchedule)),
		// All nodes of a new cluster start as not ready.
		testClusterNode("c1", "c", taint(corev1.TaintNodeNotReady, corev1.TaintEffectNoSchedule),
			taint(corev1.TaintNodeNotReady, corev1.TaintEffectNoExecute)),
	}
	for n, want := range map[int][]string{1: {"a1"}, 3: {"a1", "b1", "c1"}, 5: {"a1", "b1", "c1", "a2"}} {
		if got := chooseNodes(nodes, n); !slices.Equal(got, want) {
			t.Errorf("%d of the nodes are %v, want %v", n, got, want)
		}
	}
}

func TestStoreRunsBeforeCloudController(t *testing.T) {
	taint := corev1.Taint{
		Key: "node.cloudprovider.kubernetes.io/uninitialized", Value: "true", Effect: corev1.TaintEffectNoSchedule,
	}
	if node := testClusterNode("a", "", taint); !canRunMember(&node) {
		t.Error("an uninitialized node is not chosen")
	}

	set, err := chart.StoreStatefulSet(sample.Minimal())
	if err != nil {
		t.Fatal(err)
	}
	pod := set.Spec.Template.Spec
	if pod.NodeSelector[corev1.LabelOSStable] != "linux" {
		t.Errorf("etcd could be scheduled on Windows with the node selector %v", pod.NodeSelector)
	}
	if !slices.Contains(pod.Tolerations,
		corev1.Toleration{Key: taint.Key, Operator: corev1.TolerationOpExists, Effect: taint.Effect}) {
		t.Errorf("etcd would stay Pending with the tolerations %v", pod.Tolerations)
	}
}
