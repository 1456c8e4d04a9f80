package install

import (
	"context"
	"slices"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/progress"
)

// grantCRD is the one CRD of Gateway API that TLS inspection needs without the gateway.
const grantCRD = "referencegrants." + naming.GatewayGroup

// grantDefinitionToApply is definitionsToApply for grantCRD.
func (m crdManager) grantDefinitionToApply(ctx context.Context, report func(progress.Step)) ([]kube.Entry, error) {
	all, err := kube.ParseDocuments(GatewayCRDs())
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(e kube.Entry) bool { return e.GetName() != grantCRD })
	return m.applicable(ctx, all, report, installedByUs)
}
