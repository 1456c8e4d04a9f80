package watch

import (
	"maps"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/lb"
)

func TestServiceThatIsNotGlobalDoesNotLeadToTheStandby(t *testing.T) {
	s, tables := benchSource(t)
	store := s.serviceStore()
	shop := lb.Name{Namespace: "web", Name: "shop"}
	want := func(when string, err error, closed bool) {
		t.Helper()
		row := localService(tables.DB.ReadTxn(), &s.cfg, shop)
		if err != nil || row.Name != shop || (lb.OnlyClusters(row.Annotations) == lb.NoClusters) != closed {
			t.Errorf("%s: the row is %+v, %v", when, row, err)
		}
	}
	ordered := func(order string, more map[string]string) *corev1.Service {
		service := annotatedService(map[string]string{lb.AnnotationFailover: order})
		maps.Copy(service.Annotations, more)
		return service
	}
	strict := map[string]string{lb.AnnotationFailoverStrict: "true"}

	want("an order for global DNS", store.Add(ordered("west,east", nil)), false)
	want("the primary", store.Update(ordered("east,west", strict)), false)
	want("the standby", store.Update(ordered("west,east", strict)), true)

	exported := plainService("shop")
	exported.Spec.Ports = []corev1.ServicePort{{Port: 80, Protocol: corev1.ProtocolTCP}}
	export := exportOf(&v1beta1.ServiceExport{}, exported).export
	derived := annotatedService(map[string]string{
		lb.AnnotationGlobal: "true", lb.AnnotationImport: "shop", lb.AnnotationExport: lb.EncodeExport(export),
	})
	derived.Name = lb.DerivedName(shop).Name
	want("with an export", store.Add(derived), false)
	want("after the export", store.Delete(derived), true)

	large := ordered("west,east", map[string]string{lb.AnnotationGlobal: "true"})
	want("global", store.Update(large.DeepCopy()), false)
	for port := range int32(100) {
		large.Spec.Ports = append(large.Spec.Ports, corev1.ServicePort{Port: 1000 + port})
	}
	want("over the export limits", store.Update(large), true)
}
