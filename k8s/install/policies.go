package install

import (
	"context"
	"fmt"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/install/internal/kube"
)

// PolicyWarning returns a warning for a cluster that is about to join a mesh, if it
// has NetworkPolicies, because those were written for a single cluster. It returns ""
// if there are none or the user cannot list them.
func (c *Cluster) PolicyWarning(ctx context.Context) string {
	policies := kube.OfKind("networking.k8s.io/v1", "NetworkPolicy")
	// The shared UI's own policy is no news.
	found, err := c.api.Resource(policies).List(ctx, metav1.ListOptions{Limit: 1, FieldSelector: "metadata.name!=" + UIName})
	if err != nil || len(found.Items) == 0 {
		return ""
	}
	return fmt.Sprintf("there are NetworkPolicies, such as %s/%s, and Causeway enforces them: "+
		"their selectors allow no pod of another cluster "+
		"unless they name it; clustermesh policy drops shows what they deny", found.Items[0].GetNamespace(),
		found.Items[0].GetName())
}
