package install

import (
	"context"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/options"
)

// wantTaken checks whether Causeway may become a cluster's CNI plugin. An empty
// want means that it may.
func wantTaken(t *testing.T, c *testClient, o options.Options, want string) {
	t.Helper()
	err := c.CheckCluster(t.Context(), o)
	if (want == "" && err != nil) || (want != "" &&
		(err == nil || !strings.Contains(err.Error(), want) || !strings.Contains(err.Error(), "--mode chained"))) {
		t.Errorf("got %v, want %q", err, want)
	}
}

// runningPod creates a pod with an address, as if a CNI plugin had connected it.
func runningPod(t *testing.T, c *testClient, name, node string, hostNetwork bool) {
	t.Helper()
	pods := c.CoreV1().Pods("default")
	pod, err := pods.Create(t.Context(), &corev1.Pod{Name: name, Spec: corev1.PodSpec{
		NodeName: node, HostNetwork: hostNetwork, Containers: []corev1.Container{{Name: "c", Image: "none"}},
	}}, metav1.CreateOptions{})
	if err != nil {
		t.Fatal(err)
	}
	pod.Status.Phase = corev1.PodRunning
	pod.Status.PodIP = "10.1.1.7"
	pod.Status.PodIPs = []corev1.PodIP{{IP: "10.1.1.7"}}
	if _, err := pods.UpdateStatus(t.Context(), pod, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { deletePod(t, c, name) })
}

func deletePod(t *testing.T, c *testClient, name string) {
	t.Helper()
	if err := c.CoreV1().Pods("default").Delete(context.WithoutCancel(t.Context()), name,
		metav1.DeleteOptions{GracePeriodSeconds: new(int64)}); err != nil {
		t.Error(err)
	}
}

// setReady sets a node's Ready condition.
func setReady(t *testing.T, c *testClient, name string, ready corev1.ConditionStatus) {
	t.Helper()
	node, err := c.CoreV1().Nodes().Get(t.Context(), name, metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}}
	if _, err := c.CoreV1().Nodes().UpdateStatus(t.Context(), node, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
}

// testTakeover detects an existing pod network from pods and nodes, without a
// DaemonSet.
func testTakeover(t *testing.T, c *testClient, o options.Options) {
	t.Run("by its pods", func(t *testing.T) {
		runningPod(t, c, "static", "node1", true)
		wantTaken(t, c, o, "")
		runningPod(t, c, "web", "node1", false)
		wantTaken(t, c, o, "default/web")
	})
	setReady(t, c, "node2", corev1.ConditionTrue)
	wantTaken(t, c, o, "node node2 is ready")
	setReady(t, c, "node2", corev1.ConditionFalse)
	wantTaken(t, c, o, "")
}

// testNotTakenFromItself checks that Causeway can be reinstalled after a purge,
// although pods still have its addresses. A pod that another plugin has
// connected since then prevents it.
func testNotTakenFromItself(t *testing.T, c *testClient, o options.Options) {
	setReady(t, c, "node2", corev1.ConditionTrue)
	wantTaken(t, c, o, "")
	system := c.CoreV1().Namespaces()
	ns, err := system.Get(t.Context(), metav1.NamespaceSystem, metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	ns.Annotations[naming.AnnotationPurged] = "2020-02-02T02:02:02Z"
	if _, err := system.Update(t.Context(), ns, metav1.UpdateOptions{}); err != nil {
		t.Fatal(err)
	}
	runningPod(t, c, "web", "node1", false)
	wantTaken(t, c, o, "default/web")
}
