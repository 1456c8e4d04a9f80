package boot

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"causeway/internal/wait"
)

// Startup taints keep pods off a new node until its agent removes them.
const (
	TaintNotReady = "causeway.io/agent-not-ready"
	// TaintNotReadyAutoscaler has the prefix by which cluster-autoscaler recognizes
	// a startup taint without a flag.
	TaintNotReadyAutoscaler = "startup-taint.cluster-autoscaler.kubernetes.io/causeway"
	// TaintCiliumNotReady is removed only in a cluster without Cilium.
	TaintCiliumNotReady = "node.cilium.io/agent-not-ready"
)

// taintRetryInterval is the delay after a failed removal or a broken watch.
const taintRetryInterval = 5 * time.Second

// KeepUntainted removes the startup taints from the agent's Node until ctx is
// done. It keeps watching, because EKS also adds a node group's new taints to
// running nodes. It calls report with the outcome of every attempt.
func (b *Boot) KeepUntainted(ctx context.Context, report func(removed []string, err error)) {
	b.keepNode(ctx, b.untaint, report)
}

// keepNode calls repair with each state of the agent's Node, and retries failures.
func (b *Boot) keepNode(
	ctx context.Context, repair func(context.Context, *corev1.Node) ([]string, error), report func([]string, error),
) {
	for ok := true; ok; ok = wait.Sleep(ctx, taintRetryInterval) {
		// The first event has the current state.
		w, err := b.core.Get().Resource("nodes").Param("watch", "true").
			Param("fieldSelector", "metadata.name="+b.node).Watch(ctx)
		if err != nil {
			continue // Status reports an unreachable API server.
		}
		for event := range w.ResultChan() {
			node, isNode := event.Object.(*corev1.Node)
			if !isNode {
				break
			}
			removed, err := repair(ctx, node)
			if apierrors.IsConflict(err) {
				continue // The newer Node follows.
			}
			report(removed, err)
			if err != nil {
				break
			}
		}
		w.Stop()
	}
}

func (b *Boot) untaint(ctx context.Context, node *corev1.Node) (removed []string, err error) {
	keys := []string{TaintNotReady, TaintNotReadyAutoscaler}
	if slices.ContainsFunc(node.Spec.Taints, func(t corev1.Taint) bool { return t.Key == TaintCiliumNotReady }) {
		// Ask the cluster, since Cilium may not have reached this node yet.
		var agents corev1.PodList
		err := b.core.Get().Resource("pods").Param("labelSelector", "k8s-app=cilium").Param("limit", "1").
			Param("fieldSelector", "spec.hostNetwork=true").Do(ctx).Into(&agents)
		if err != nil {
			return nil, fmt.Errorf("look for Cilium, to which the taint %s may belong: %w", TaintCiliumNotReady, err)
		}
		if len(agents.Items) == 0 {
			keys = append(keys, TaintCiliumNotReady)
		}
	}
	return RemoveTaints(ctx, b.core, node, keys...)
}

// RemoveTaints removes the taints with the given keys, and returns the keys that
// it found. It fails with a conflict if the Node has changed since it was read.
func RemoveTaints(
	ctx context.Context, core rest.Interface, node *corev1.Node, keys ...string,
) (removed []string, err error) {
	var kept []corev1.Taint
	for _, t := range node.Spec.Taints {
		if slices.Contains(keys, t.Key) {
			removed = append(removed, t.Key)
		} else {
			kept = append(kept, t)
		}
	}
	if len(removed) == 0 {
		return nil, nil
	}
	if err := SetTaints(ctx, core, node, kept); err != nil {
		return nil, fmt.Errorf("remove the startup taint %s from Node %s: %w", removed[0], node.Name, err)
	}
	return removed, nil
}

// SetTaints replaces a Node's taints. It fails with a conflict if the Node has changed since it was read.
func SetTaints(ctx context.Context, core rest.Interface, node *corev1.Node, taints []corev1.Taint) error {
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"resourceVersion": node.ResourceVersion},
		"spec":     map[string]any{"taints": taints},
	})
	if err != nil {
		return err
	}
	return core.Patch(types.MergePatchType).Resource("nodes").Name(node.Name).Body(patch).Do(ctx).Error()
}
