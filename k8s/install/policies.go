package install

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
)

// PolicyWarning says that the cluster has NetworkPolicies, which earlier releases did not
// enforce, and which were written for one cluster. It is empty if there are none, or if the user may not look.
func (c *Cluster) PolicyWarning(ctx context.Context) string {
	policies := ofKind("networking.k8s.io/v1", "NetworkPolicy")
	found, err := c.of(policies).List(ctx, metav1.ListOptions{Limit: 1})
	if err != nil || len(found.Items) == 0 {
		return ""
	}
	return fmt.Sprintf("there are NetworkPolicies, such as %s/%s, and Causeway enforces them: their selectors allow no pod of another cluster "+
		"unless they name it; clustermesh policy drops shows what they deny", found.Items[0].GetNamespace(), found.Items[0].GetName())
}
