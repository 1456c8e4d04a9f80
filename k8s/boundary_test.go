package k8s

import (
	"testing"

	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/lb"
)

func TestInvalidAnnotationsDoNotLiftABoundary(t *testing.T) {
	const key = lb.AnnotationOnlyClusters
	former := &lb.Service{Annotations: map[string]string{key: "area=old"}}
	for want, annotations := range map[lb.ClusterSelector]map[string]string{
		"eu":       {key: "eu"},
		" ":        {key: ""},
		"area=eu":  {key: "area=eu", lb.AnnotationAffinity: "typo"},
		"area=old": {"causeway.io/only-cluster": "area=eu"},
	} {
		var row lb.Service
		if warnings := annotate(&row, annotations, former); lb.OnlyClusters(row.Annotations) != want || len(warnings) != 1 {
			t.Errorf("%v becomes %v, with %v", annotations, row.Annotations, warnings)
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
