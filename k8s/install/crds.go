package install

import (
	"context"
	"strings"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/progress"
)

// CRDs is like the function CRDs, but omits and reports those that other
// software has installed in this cluster, or that are newer there.
func (c *Cluster) CRDs(ctx context.Context, report func(progress.Step)) ([]byte, error) {
	apply, err := c.crds.DefinitionsToApply(ctx, report, func(has *unstructured.Unstructured) bool {
		if strings.HasSuffix(has.GetName(), crds.CiliumSuffix) {
			return crds.IsCiliumSubstitute(has)
		}
		return kube.SpecManagedBy(has, kube.FieldManager, "kubectl")
	})
	if err != nil {
		return nil, err
	}
	return kube.Documents(apply)
}

// CRDs returns the CRDs as YAML documents: the upstream MCS-API ServiceExport
// and ServiceImport, Cilium's policy and Envoy kinds, and the resources that relay
// agent connections through the API server.
func CRDs() []byte { return crds.All() }

// GatewayCRDs returns Gateway API's CRDs, from its experimental channel, as YAML
// documents. Some are too large for client-side apply.
func GatewayCRDs() []byte { return crds.Gateway() }
