package watch

import (
	"testing"

	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/lb"
)

func TestImportHasTheBoundaryOfTheExportedService(t *testing.T) {
	service := plainService("shop")
	service.Annotations = map[string]string{lb.AnnotationOnlyClusters: "area=eu"}
	merged := lb.MergeExports(map[string]lb.Export{"west": exportOf(&v1beta1.ServiceExport{}, service).export})
	derived := derivedService(lb.Name{Namespace: "web", Name: "shop"}, exportState{merged: merged}, "uid", "")
	if got := lb.OnlyClusters(derived.Annotations); got != "area=eu" {
		t.Errorf("a cluster that only imports has the selector %q", got)
	}
}
