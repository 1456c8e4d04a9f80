package crds

import (
	"maps"

	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"causeway/internal/kinds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/internal/peerings"
)

// Owned returns the CRDs that are ordinary objects of the installation: nobody
// else can own them, and their kinds can be applied right after a chart. They depend
// on no option, because turning that off would delete the users' objects.
func Owned() (crds []runtime.Object) {
	for _, k := range kinds.All.Where(kinds.Kind.Owned) {
		crds = append(crds, OfKind(k).Unstructured)
	}
	return crds
}

// OfKind returns the CRD of one of Causeway's own kinds.
func OfKind(k kinds.Kind) kube.Entry {
	all, err := kube.ParseDocuments(k.Definition())
	utilruntime.Must(err) // It is embedded.
	crd := all[0]
	merged := naming.Labels("")
	maps.Copy(merged, crd.GetLabels())
	crd.SetLabels(merged)
	crd.SetAnnotations(retainAnnotations())
	return crd
}

// retainAnnotations stop Helm, Argo CD and Flux from deleting an object that holds
// users' data.
func retainAnnotations() map[string]string {
	return map[string]string{
		"helm.sh/resource-policy": "keep", "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
		"kustomize.toolkit.fluxcd.io/prune": "disabled",
	}
}

// Peering identifies the CRD of Peerings.
func Peering() kube.Entry { return OfKind(kinds.Named(peerings.Kind)) }
