package preflight

import (
	"context"
	"fmt"
	"slices"
	"strings"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
)

// checkPermissions checks that the user may create each kind of object.
func (pf Checker) checkPermissions(ctx context.Context, o options.Options) error {
	if o.Release != "" { // Helm creates the objects, as another user.
		return nil
	}
	all, err := chart.Entries(o)
	if err != nil {
		return err
	}
	type right struct{ verb, group, resource, namespace string }
	wanted := []right{{"create", "", "secrets", o.Namespace}, {"get", "", "secrets", o.Namespace}}
	for _, e := range chart.Supported(ctx, pf.api, all, func(progress.Step) {}) {
		for _, verb := range []string{"get", "create", "patch"} {
			r := right{verb, e.Resource().Group, e.Resource().Resource, e.GetNamespace()}
			if !slices.Contains(wanted, r) {
				wanted = append(wanted, r)
			}
		}
	}
	var missing []string
	for _, r := range wanted {
		review := kube.OfKind("authorization.k8s.io/v1", "SelfSubjectAccessReview")
		review.Object["spec"] = map[string]any{
			"resourceAttributes": map[string]any{
				"verb": r.verb, "group": r.group, "resource": r.resource, "namespace": r.namespace,
			},
		}
		result, err := pf.api.Resource(review).Create(ctx, review.Unstructured, metav1.CreateOptions{})
		if err != nil {
			return fmt.Errorf("the API server %s: check RBAC permissions: %w", pf.api.Host, err)
		}
		if allowed, _, err := unstructured.NestedBool(result.Object, "status", "allowed"); err != nil || !allowed {
			missing = append(missing, r.verb+" "+r.resource)
		}
	}
	if len(missing) > 0 {
		return fmt.Errorf(
			"you are not allowed to %s at %s: this requires more permissions, such as the ClusterRole cluster-admin",
			strings.Join(missing, ", "), pf.api.Host)
	}
	return nil
}
