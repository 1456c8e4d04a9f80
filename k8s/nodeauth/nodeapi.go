// Package nodeauth answers the CA holder's questions about a node that calls it: who it
// is, whether it is revoked, and which pods and names it may have certificates for.
package nodeauth

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"

	authenticationv1 "k8s.io/api/authentication/v1"
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/runtime/serializer"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/identity/nodeapi"
	"causeway/k8s"
)

// Keys of a bound token's review.
const (
	extraPodName = "authentication.kubernetes.io/pod-name"
	extraPodUID  = "authentication.kubernetes.io/pod-uid"
)

// NodeAPI makes the API server requests behind the controller's node API. It
// caches nothing, because its results decide who gets credentials.
type NodeAPI struct {
	core, mcs rest.Interface
	namespace string
}

// NewNodeAPI returns a client for Causeway's namespace. It does not connect.
func NewNodeAPI(cfg *rest.Config, namespace string) (*NodeAPI, error) {
	rc := rest.CopyConfig(cfg)
	// The node API limits each caller. A shared limit would let one starve the rest.
	rc.QPS = -1
	rc.ContentType = runtime.ContentTypeJSON
	rc.AcceptContentTypes = runtime.ContentTypeJSON
	core, err := k8s.CoreClient(rc)
	if err != nil {
		return nil, err
	}
	rc.NegotiatedSerializer = serializer.NewCodecFactory(k8s.Scheme()).WithoutConversion()
	mcs, err := k8s.ClientFor(rc, "/apis", v1beta1.SchemeGroupVersion)
	return &NodeAPI{core: core, mcs: mcs, namespace: namespace}, err
}

// Replicas returns the entries of the ConfigMap that lists controller replicas.
func (n *NodeAPI) Replicas(ctx context.Context) (map[string]string, error) {
	var m corev1.ConfigMap
	err := n.core.Get().Namespace(n.namespace).Resource("configmaps").Name(nodeapi.DirectoryName).Do(ctx).Into(&m)
	if err != nil {
		return nil, fmt.Errorf("read ConfigMap %s/%s: %w", n.namespace, nodeapi.DirectoryName, err)
	}
	return m.Data, nil
}

// PatchReplicas sets entries of that ConfigMap, and deletes those that are nil.
func (n *NodeAPI) PatchReplicas(ctx context.Context, entries map[string]*string) error {
	patch, err := json.Marshal(map[string]any{"data": entries})
	if err == nil {
		err = n.core.Patch(types.MergePatchType).Namespace(n.namespace).Resource("configmaps").
			Name(nodeapi.DirectoryName).Body(patch).Do(ctx).Error()
	}
	if err != nil {
		return fmt.Errorf("write ConfigMap %s/%s: %w", n.namespace, nodeapi.DirectoryName, err)
	}
	return nil
}

// Authenticate returns the node of the live pod that a token is bound to. The
// token must have the node API's audience and belong to serviceAccount.
func (n *NodeAPI) Authenticate(ctx context.Context, serviceAccount, token string) (node string, err error) {
	review, err := n.review(ctx, token)
	if err != nil {
		return "", fmt.Errorf("TokenReview: %w", err)
	}
	want := "system:serviceaccount:" + n.namespace + ":" + serviceAccount
	name := review.User.Extra[extraPodName]
	uid := review.User.Extra[extraPodUID]
	switch {
	case !review.Authenticated || !slices.Contains(review.Audiences, nodeapi.Audience):
		return "", fmt.Errorf("%w: the token is invalid, has expired or lacks the audience %s",
			nodeapi.ErrDenied, nodeapi.Audience)
	case review.User.Username != want:
		return "", fmt.Errorf("%w: the token belongs to %s, not %s", nodeapi.ErrDenied, review.User.Username, want)
	case len(name) != 1 || len(uid) != 1:
		return "", fmt.Errorf("%w: the token is not bound to a pod", nodeapi.ErrDenied)
	}
	pod, err := n.livePod(ctx, n.namespace, name[0], uid[0])
	switch {
	case err != nil:
		return "", err
	case pod == nil:
		return "", fmt.Errorf("%w: the token's pod %s is not running on a node", nodeapi.ErrDenied, name[0])
	}
	return pod.Spec.NodeName, nil
}

func (n *NodeAPI) review(ctx context.Context, token string) (authenticationv1.TokenReviewStatus, error) {
	review := authenticationv1.TokenReview{
		Spec: authenticationv1.TokenReviewSpec{Token: token, Audiences: []string{nodeapi.Audience}},
	}
	body, err := json.Marshal(review)
	if err != nil {
		return review.Status, err
	}
	result := n.core.Post().AbsPath("/apis/authentication.k8s.io/v1/tokenreviews").
		SetHeader("Content-Type", runtime.ContentTypeJSON).Body(body).Do(ctx)
	if err := result.Error(); err != nil {
		return review.Status, err
	}
	body, _ = result.Raw()
	err = json.Unmarshal(body, &review)
	return review.Status, err
}

// livePod returns nil unless the pod exists, is scheduled and has not finished.
func (n *NodeAPI) livePod(ctx context.Context, namespace, name, uid string) (*corev1.Pod, error) {
	var pod corev1.Pod
	err := n.core.Get().Namespace(namespace).Resource("pods").Name(name).Do(ctx).Into(&pod)
	switch {
	case apierrors.IsNotFound(err):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("read pod %s/%s: %w", namespace, name, err)
	case !k8s.HasUID(&pod, uid):
		return nil, nil
	case pod.Spec.NodeName == "", pod.Status.Phase == corev1.PodSucceeded, pod.Status.Phase == corev1.PodFailed:
		return nil, nil
	}
	return &pod, nil
}
