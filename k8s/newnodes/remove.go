package newnodes

import (
	"context"
	"fmt"
	"slices"

	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/client-go/rest"

	"causeway/k8s/boot"
)

// RemoveAll removes [Taint] from all Nodes, for when no Tainter will run again, and
// returns their names. It leaves the startup taints of node pools.
func RemoveAll(ctx context.Context, core rest.Interface) (untainted []string, err error) {
	for again := true; again; {
		again = false
		var nodes corev1.NodeList
		if err := core.Get().Resource("nodes").Do(ctx).Into(&nodes); err != nil {
			return untainted, fmt.Errorf("list Nodes to remove their startup taint: %w", err)
		}

		for _, node := range nodes.Items {
			if !slices.ContainsFunc(node.Spec.Taints, isOurs) {
				continue
			}
			err := boot.SetTaints(ctx, core, &node, withoutOurs(&node))
			switch {
			case err == nil:
				untainted = append(untainted, node.Name)
			case apierrors.IsConflict(err), apierrors.IsNotFound(err):
				again = true
			default:
				return untainted, fmt.Errorf("remove the startup taint %s from Node %s: %w", Taint.Key, node.Name, err)
			}
		}
	}
	return untainted, nil
}

func withoutOurs(node *corev1.Node) []corev1.Taint {
	return slices.DeleteFunc(slices.Clone(node.Spec.Taints), isOurs)
}
