package k8s

import (
	"context"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// testKubeProxyPod checks that only a pod in kube-system counts as kube-proxy.
func testKubeProxyPod(t *testing.T, h *harness, tenant string) {
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for _, namespace := range []string{tenant, metav1.NamespaceSystem} {
		pods := h.api.client.CoreV1().Pods(namespace)
		pod := newPod("kube-proxy", "node1", map[string]string{"k8s-app": "kube-proxy"})
		pod.Spec.HostNetwork = true
		if _, err := pods.Create(ctx, pod, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}
		if _, err := h.PodLabels(ctx, namespace, pod.Name, ""); err != nil {
			t.Fatal(err)
		}

		if has, _ := HasKubeProxy(h.Source); has != (namespace != tenant) {
			t.Errorf("with a pod in %s, HasKubeProxy is %t", namespace, has)
		}
		if err := pods.Delete(ctx, pod.Name, *metav1.NewDeleteOptions(0)); err != nil {
			t.Fatal(err)
		}
	}
}
