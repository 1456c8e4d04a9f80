package crds

import (
	"context"
	"slices"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/progress"
)

// GrantName is the one CRD of Gateway API that TLS inspection needs without the gateway.
const GrantName = "referencegrants." + naming.GatewayGroup

// GrantDefinitionToApply is definitionsToApply for grantCRD.
func (m Manager) GrantDefinitionToApply(ctx context.Context, report func(progress.Step)) ([]kube.Entry, error) {
	all, err := kube.ParseDocuments(Gateway())
	if err != nil {
		return nil, err
	}
	all = slices.DeleteFunc(all, func(e kube.Entry) bool { return e.GetName() != GrantName })
	return m.applicable(ctx, all, report, InstalledByUs)
}
