package install

import (
	"context"
	"fmt"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/cilium"
	"causeway/internal/helmvalues"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/options"
)

// checkStandby requires the option wherever ClusterMesh runs, and rejects it where
// nothing would carry the traffic. a may be nil.
func (pf preflight) checkStandby(ctx context.Context, o options.Options, a *detect.CiliumAgents) error {
	switch {
	case a == nil && o.Standby:
		return fmt.Errorf("%s needs %s, in a cluster that runs Cilium",
			helmvalues.Setting("standby", true), helmvalues.Setting("mode", "chained"))
	case a == nil:
		return nil
	}
	if err := pf.checkCiliumMCS(ctx, o, a); err != nil {
		return err
	}
	evidence, err := pf.detector.CiliumMesh(ctx, a)
	switch {
	case err != nil || o.Standby == (evidence != ""):
		return err
	case !o.Standby:
		return fmt.Errorf("%s has ClusterMesh enabled (%s), and %s", a, evidence, cilium.MeshAdvice())
	}
	state, err := meshHandover(ctx, pf.api, o.Namespace)
	if (err != nil && !kube.Unreadable(err)) || (err == nil && state.Finished) {
		return err
	}
	return fmt.Errorf("%s has no ClusterMesh that could carry the traffic in standby: %s",
		a, helmvalues.Pass(helmvalues.Setting("standby", false)))
}

// MeshHandover is the stored state of "clustermesh migrate mesh".
type MeshHandover struct {
	cilium.Handover
	api    *kube.Client
	object *corev1.ConfigMap
}

// ReadMeshHandover returns the state of the installation in a namespace.
func ReadMeshHandover(ctx context.Context, c *Cluster, namespace string) (*MeshHandover, error) {
	return meshHandover(ctx, c.api, namespace)
}

func meshHandover(ctx context.Context, api *kube.Client, namespace string) (h *MeshHandover, err error) {
	h = &MeshHandover{api: api}
	if h.object, err = kube.Get[corev1.ConfigMap](ctx, api, namespace, cilium.HandoverName); err != nil {
		return nil, fmt.Errorf("the API server %s: namespace %s: %w", api.Host, namespace, err)
	}
	h.Handover, err = cilium.ParseHandover(h.object.Data[cilium.HandoverKey])
	return h, err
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
