package watch

import (
	"context"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// testKubeProxyPod checks that only a pod in kube-system counts as kube-proxy.
func testKubeProxyPod(t *testing.T, h *harness, tenant string) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for _, namespace := range []string{tenant, metav1.NamespaceSystem} {
		pods := h.api.Client.CoreV1().Pods(namespace)
		pod := newPod("kube-proxy", "node1", map[string]string{"k8s-app": "kube-proxy"})
		pod.Spec.HostNetwork = true
		if _, err := pods.Create(ctx, pod, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		if _, err := h.PodLabels(ctx, namespace, pod.Name, ""); err != nil {
			t.Fatal(err)
		}

		if found, _ := FindKubeProxy(h.Source); found.Exists != (namespace != tenant) {
			t.Errorf("with a pod in %s, FindKubeProxy returns %+v", namespace, found)
		}
		if err := pods.Delete(ctx, pod.Name, *metav1.NewDeleteOptions(0)); err != nil {
			t.Fatal(err)
		}
	}
}

func TestTerminatedKubeProxyIsIgnored(t *testing.T) {
	pod := newPod("kube-proxy", "node1", map[string]string{"k8s-app": "kube-proxy"})
	pod.Namespace = metav1.NamespaceSystem
	pod.Spec.HostNetwork = true
	s := &Source{}
	s.pods = newPods(s)
	s.pods.known[types.NamespacedName{Name: pod.Name}] = knownPod{object: pod}

	for phase, exists := range map[corev1.PodPhase]bool{
		corev1.PodPending: true, corev1.PodRunning: true, corev1.PodFailed: false, corev1.PodSucceeded: false,
	} {
		pod.Status.Phase = phase
		if found, _ := FindKubeProxy(s); found != (KubeProxyPod{Exists: exists}) {
			t.Errorf("%s: found %+v", phase, found)
		}
	}
}
