package watch

import (
	"context"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/boot"
)

func testNetworkUnavailable(t *testing.T, h *harness) {
	nodes := h.api.Client.CoreV1().Nodes()
	node := &corev1.Node{Name: "unrouted"}
	node.Status.Conditions = []corev1.NodeCondition{
		{Type: corev1.NodeReady, Status: corev1.ConditionTrue},
		{Type: corev1.NodeNetworkUnavailable, Status: corev1.ConditionTrue},
	}
	if _, err := nodes.Create(t.Context(), node, metav1.CreateOptions{}); err != nil {
		t.Fatal(err)
	}
	cfg := h.cfg
	cfg.Node = node.Name
	starting, err := boot.New(cfg)
	if err != nil {
		t.Fatal(err)
	}

	ctx, stop := context.WithTimeout(t.Context(), waitTimeout)
	defer stop()
	starting.KeepAvailable(ctx, func([]string, error) { stop() })

	node, err = nodes.Get(t.Context(), node.Name, metav1.GetOptions{})
	if err != nil {
		t.Fatal(err)
	}
	if got := node.Status.Conditions; len(got) != 2 || slices.ContainsFunc(got, boot.IsNetworkUnavailable) {
		t.Errorf("the Node has the conditions %+v", got)
	}
	if err := nodes.Delete(t.Context(), node.Name, metav1.DeleteOptions{}); err != nil {
		t.Error(err)
	}
}
