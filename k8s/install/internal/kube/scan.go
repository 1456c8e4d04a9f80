package kube

import (
	"context"
	"fmt"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"

	"causeway/internal/kinds"
)

// Scan lists a kind in pages. One without a CRD has no objects.
func Scan[T ~map[string]any](ctx context.Context, c *Client, k kinds.Kind, each func(T)) error {
	for versions, page := k.Versions, (metav1.ListOptions{Limit: 500}); len(versions) > 0; {
		resource := schema.GroupVersionResource{Group: k.Group, Version: versions[0], Resource: k.Resource}
		list, err := c.Dynamic.Resource(resource).List(ctx, page)
		if apierrors.IsNotFound(err) {
			versions = versions[1:]
			continue
		} else if err != nil {
			return fmt.Errorf("the API server %s: list %s: %w", c.Host, k.Resource, err)
		}
		for _, item := range list.Items {
			each(item.Object)
		}
		page.Continue = list.GetContinue()
		if page.Continue == "" {
			break
		}
	}
	return nil
}
