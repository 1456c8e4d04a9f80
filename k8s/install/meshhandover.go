package install

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/cilium"
	"causeway/k8s/install/internal/kube"
)

// MeshHandover is the stored state of "clustermesh migrate mesh".
type MeshHandover struct {
	cilium.Handover
	api    *kube.Client
	object *corev1.ConfigMap
}

// ReadMeshHandover returns the state of the installation in a namespace.
func ReadMeshHandover(ctx context.Context, c *Cluster, namespace string) (*MeshHandover, error) {
	object, state, err := c.detector.MeshHandover(ctx, namespace)
	if err != nil {
		return nil, err
	}
	return &MeshHandover{Handover: state, api: c.api, object: object}, nil
}

// Set fails if somebody else has changed the state since it was read.
func (h *MeshHandover) Set(ctx context.Context, to cilium.Handover) error {
	h.object.Data = map[string]string{cilium.HandoverKey: to.String()}
	e, err := kube.AsEntry(h.object)
	if err != nil {
		return err
	}
	// Under the installer's field manager, an upgrade could remove the key.
	stored, err := h.api.Resource(e).Update(ctx, e.Unstructured, metav1.UpdateOptions{FieldManager: cilium.HandoverName})
	if err != nil {
		return fmt.Errorf("the API server %s: update %s: %w", h.api.Host, e, err)
	}
	h.Handover, h.object.ResourceVersion, h.object.ManagedFields = to, stored.GetResourceVersion(), nil
	return nil
}
