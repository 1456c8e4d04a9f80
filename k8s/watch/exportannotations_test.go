package watch

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/api/meta"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/lb"
)

func TestImportKeepsItsOrderAndBoundaryOrCloses(t *testing.T) {
	for _, c := range []struct {
		key, value string
		closes     bool
	}{
		{lb.AnnotationFailover, "east,west", false},
		{lb.AnnotationFailover, "east;west", true},
		{"causeway.io/failovr", "east,west", true},
		{lb.AnnotationOnlyClusters, "area=eu", false},
		{"causeway.io/only-cluster", "area=eu", true},
	} {
		for _, on := range []string{"Service", "ServiceExport", "exportedAnnotations"} {
			given := map[string]map[string]string{on: {c.key: c.value}}
			service := plainService("shop")
			export := &v1beta1.ServiceExport{}
			service.Spec.Ports = []corev1.ServicePort{{Port: 80, Protocol: corev1.ProtocolTCP}}
			service.Annotations = given["Service"]
			export.Annotations = given["ServiceExport"]
			export.Spec.ExportedAnnotations = given["exportedAnnotations"]

			state := exportOf(export, service)
			imported := lb.MergeExports(map[string]lb.Export{"west": state.export}).Annotations
			ready := meta.IsStatusConditionTrue(state.conditions(), string(v1beta1.ServiceExportConditionReady))

			applies := imported[c.key] == c.value
			if c.closes {
				applies = lb.OnlyClusters(imported) == lb.NoClusters
			}
			if !applies || ready == c.closes || !state.valid() {
				t.Errorf("%+v on %s: the import has %v, and the export %v", c, on, imported, state.conditions())
			}
		}
	}
}
