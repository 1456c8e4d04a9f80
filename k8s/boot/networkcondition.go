package boot

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

// KeepAvailable is [Boot.KeepUntainted] for an agent that provides the pod network.
// It also clears the condition NetworkUnavailable, which a cloud controller or an
// earlier plugin may have set. Kubernetes then removes the matching taint.
func (b *Boot) KeepAvailable(ctx context.Context, report func(removed []string, err error)) {
	b.keepNode(ctx, func(ctx context.Context, node *corev1.Node) ([]string, error) {
		removed, err := b.untaint(ctx, node)
		if err != nil || !slices.ContainsFunc(node.Status.Conditions, IsNetworkUnavailable) {
			return removed, err
		}
		return removed, b.clearNetworkUnavailable(ctx)
	}, report)
}

func IsNetworkUnavailable(c corev1.NodeCondition) bool {
	return c.Type == corev1.NodeNetworkUnavailable && c.Status == corev1.ConditionTrue
}

func (b *Boot) clearNetworkUnavailable(ctx context.Context) error {
	now := metav1.Now()
	available := corev1.NodeCondition{
		Type: corev1.NodeNetworkUnavailable, Status: corev1.ConditionFalse,
		Reason: "CausewayIsReady", Message: "Causeway provides the pod network",
		LastHeartbeatTime: now, LastTransitionTime: now,
	}
	patch, err := json.Marshal(map[string]any{"status": map[string]any{"conditions": []any{available}}})
	if err != nil {
		return err
	}

	err = b.core.Patch(types.StrategicMergePatchType).Resource("nodes").Name(b.node).SubResource("status").
		Body(patch).Do(ctx).Error()
	if apierrors.IsForbidden(err) {
		err = fmt.Errorf("%w; agents get this permission from Kubernetes 1.30: "+
			"set the condition to False with kubectl edit node %s --subresource status", err, b.node)
	}
	if err != nil {
		return fmt.Errorf("clear the condition NetworkUnavailable, which keeps pods off Node %s: %w", b.node, err)
	}
	return nil
}
