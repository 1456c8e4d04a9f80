package watch

import (
	"context"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/dev/testenv"
	"causeway/k8s/boot"
)

// testStaticPod looks up a pod by the kubelet's UID before it has a mirror pod, with
// one, and with a recreated one.
func testStaticPod(t *testing.T, h *harness, namespace string) {
	const name, uid = "static-node1", "0b7d3c1e52aa4f0e9c117e2d8a9b6f40"
	ctx := t.Context()
	pods := h.api.Client.CoreV1().Pods(namespace)
	boot, err := boot.New(h.cfg)
	if err != nil {
		t.Fatal(err)
	}
	expired, cancel := context.WithCancel(ctx)
	cancel()

	if _, err := h.PodLabels(expired, namespace, name, uid); err == nil || !strings.Contains(err.Error(), "mirror pod") {
		t.Errorf("without a mirror pod: %v", err)
	}

	for _, generation := range []string{"first", "second"} {
		mirror := newPod(name, "node1", map[string]string{"mirror": generation})
		mirror.Annotations = map[string]string{corev1.MirrorPodAnnotationKey: uid}
		if _, err := pods.Create(ctx, mirror, metav1.CreateOptions{}); err != nil {
			t.Fatal(err)
		}

		testenv.Within(t, waitTimeout, "the pod has the labels of its "+generation+" mirror", func() bool {
			labels, _ := h.PodLabels(expired, namespace, name, uid)
			return labels["mirror"] == generation
		})
		if _, known := h.PodHasSidecar(namespace, name, uid); !known {
			t.Error("its sidecar is unknown")
		}
		if _, err := boot.Pod(ctx, namespace, name, uid); err != nil {
			t.Errorf("without etcd: %v", err)
		}
		if _, err := h.PodLabels(expired, namespace, name, strings.Repeat("0", len(uid))); err == nil {
			t.Error("a changed manifest got the labels of the old one")
		}

		if err := pods.Delete(ctx, name, *metav1.NewDeleteOptions(0)); err != nil {
			t.Fatal(err)
		}
	}
}
