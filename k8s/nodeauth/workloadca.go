package nodeauth

import (
	"context"
	"encoding/json"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/apimachinery/pkg/util/validation"

	"causeway/identity/nodeapi"
)

// ServiceAccountOf returns the ServiceAccount of a pod that is scheduled on node
// and has not finished.
func (n *NodeAPI) ServiceAccountOf(ctx context.Context, node, namespace, name, uid string) (string, error) {
	if len(validation.IsDNS1123Label(namespace))+len(validation.IsDNS1123Subdomain(name)) > 0 {
		return "", fmt.Errorf("%w: invalid pod name or namespace", nodeapi.ErrDenied)
	}
	pod, err := n.livePod(ctx, namespace, name, uid)
	if err != nil {
		return "", err
	}
	if pod == nil || pod.Spec.NodeName != node {
		return "", fmt.Errorf("%w: pod %s/%s with UID %.40q is not running on node %s",
			nodeapi.ErrDenied, namespace, name, uid, node)
	}
	// A kubelet can create mirror pods for itself in any namespace.
	if _, mirror := pod.Annotations[corev1.MirrorPodAnnotationKey]; mirror || pod.Spec.ServiceAccountName == "" {
		return "", fmt.Errorf("%w: pod %s/%s is a static pod or has no ServiceAccount",
			nodeapi.ErrDenied, namespace, name)
	}
	return pod.Spec.ServiceAccountName, nil
}

// Secret reads a Secret in Causeway's namespace.
func (n *NodeAPI) Secret(ctx context.Context, name string) (*corev1.Secret, error) {
	secret := &corev1.Secret{}
	return secret, n.core.Get().Namespace(n.namespace).Resource("secrets").Name(name).Do(ctx).Into(secret)
}

// PatchSecret sets one item of a Secret. It fails with a conflict unless the
// Secret is still at resourceVersion.
func (n *NodeAPI) PatchSecret(ctx context.Context, name, resourceVersion, key string, value []byte) error {
	return n.PatchSecretItems(ctx, name, resourceVersion, map[string][]byte{key: value})
}

// PatchSecretItems is PatchSecret for several items at once.
func (n *NodeAPI) PatchSecretItems(ctx context.Context, name, resourceVersion string, items map[string][]byte) error {
	patch, err := json.Marshal(map[string]any{
		"metadata": map[string]string{"resourceVersion": resourceVersion}, "data": items,
	})
	if err != nil {
		return err
	}
	return n.core.Patch(types.MergePatchType).Namespace(n.namespace).Resource("secrets").Name(name).
		Body(patch).Do(ctx).Error()
}
