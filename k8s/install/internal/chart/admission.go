package chart

import (
	"context"
	"fmt"
	"slices"

	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/progress"
	"causeway/k8s/newnodes"
	"causeway/k8s/nodecidrs"
)

// isAdmission reports whether an object is an admission policy, or unsafe without one.
func isAdmission(e kube.Entry) bool {
	return e.GetAPIVersion() == naming.AdmissionAPI ||
		slices.Contains([]string{newnodes.AgentBinding, naming.NetworkCondition, nodecidrs.Name}, e.GetName())
}

// Supported removes the admission policy if the cluster is known to be too old
// for it, and reports that.
func Supported(ctx context.Context, api *kube.Client, all []kube.Entry, report func(progress.Step)) []kube.Entry {
	if !api.OlderThan(ctx, naming.AdmissionSince) {
		return all
	}
	report(progress.LeftWithWarning("ValidatingAdmissionPolicy "+naming.Reader, fmt.Sprintf(
		"not installed, as it requires Kubernetes %s; "+
			"without it, users with the ClusterRole %s can disrupt each other and fill the cluster's etcd, "+
			"and agents cannot remove a node pool's startup taint or the condition NetworkUnavailable",
		naming.AdmissionSince, naming.Reader)))
	return slices.DeleteFunc(all, isAdmission)
}
