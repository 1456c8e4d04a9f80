package k8s

import (
	"testing"

	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/lb"
)

func TestInvalidAnnotationsDoNotLiftABoundary(t *testing.T) {
	const key = lb.AnnotationOnlyClusters
	for _, c := range []struct {
		annotations map[string]string
		want        lb.ClusterSelector
	}{
		{map[string]string{key: "eu"}, lb.NoClusters},
		{map[string]string{key: ""}, lb.NoClusters},
		{map[string]string{key: "area=eu", lb.AnnotationAffinity: "typo"}, "area=eu"},
		{map[string]string{"causeway.io/only-cluster": "area=eu"}, lb.NoClusters},
		{map[string]string{"causeway.oi/only-clusters": "area=eu"}, lb.NoClusters},
	} {
		var row lb.Service
		if warnings := annotate(&row, c.annotations); lb.OnlyClusters(row.Annotations) != c.want || len(warnings) != 1 {
			t.Errorf("%v becomes %v, with %v", c.annotations, row.Annotations, warnings)
		}
	}
}

func TestImportHasTheBoundaryOfTheExportedService(t *testing.T) {
	service := plainService("shop")
	service.Annotations = map[string]string{lb.AnnotationOnlyClusters: "area=eu"}
	merged := lb.MergeExports(map[string]lb.Export{"west": exportOf(&v1beta1.ServiceExport{}, service).export})
	derived := derivedService(lb.Name{Namespace: "web", Name: "shop"}, exportState{merged: merged}, "uid", "")
	if got := lb.OnlyClusters(derived.Annotations); got != "area=eu" {
		t.Errorf("a cluster that only imports has the selector %q", got)
	}
}
