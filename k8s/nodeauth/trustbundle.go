package nodeauth

import (
	"context"
	"encoding/json"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
)

// The ConfigMaps of SPIFFE federation, in Causeway's namespace.
const (
	// FederationName is the administrator's. It declares other trust domains.
	FederationName = "causeway-federation"
	// TrustBundleName is the controller's. It has the cluster's bundle, and the
	// last valid bundle of each foreign trust domain.
	TrustBundleName = "causeway-trust-bundle"
)

// ConfigMap reads a ConfigMap in Causeway's namespace.
func (n *NodeAPI) ConfigMap(ctx context.Context, name string) (*corev1.ConfigMap, error) {
	m := &corev1.ConfigMap{}
	return m, n.core.Get().Namespace(n.namespace).Resource("configmaps").Name(name).Do(ctx).Into(m)
}

// PatchConfigMap sets items of a ConfigMap. It fails with a conflict unless the
// ConfigMap is still at resourceVersion.
func (n *NodeAPI) PatchConfigMap(ctx context.Context, name, resourceVersion string, items map[string]string) error {
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"resourceVersion": resourceVersion}, "data": items,
	})
	if err != nil {
		return err
	}
	return n.core.Patch(types.MergePatchType).Namespace(n.namespace).Resource("configmaps").Name(name).
		Body(patch).Do(ctx).Error()
}
