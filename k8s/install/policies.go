package install

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// PolicyWarning says that the cluster has NetworkPolicies, which Causeway does not
// enforce. It is empty if there are none, or if the user may not look.
func (c *Cluster) PolicyWarning(ctx context.Context) string {
	policies := ofKind("networking.k8s.io/v1", "NetworkPolicy")
	found, err := c.of(policies).List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil || len(found.Items) == 0 {
		return ""
	}
	return fmt.Sprintf("there are NetworkPolicies, such as %s/%s, and Causeway enforces none: pods of connected clusters reach all pods here, "+
		"and in mode %s so do the cluster's own", found.Items[0].GetNamespace(), found.Items[0].GetName(), ModeCNI)
}
