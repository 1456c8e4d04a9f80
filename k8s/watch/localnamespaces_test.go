package watch

import (
	"testing"

	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/lb"
	"causeway/policy"
	"causeway/policy/manifest"
)

func TestServicesOfLocalNamespacesAreNotGlobal(t *testing.T) {
	s, tables := benchSource(t)
	p := &Policies{s: s, known: map[policy.Ref]knownPolicy{}}
	namespaces := newPolicyKind(p, manifest.Type{Kind: policy.KindNamespace})
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	annotate := func(annotations map[string]string) {
		o := &unstructured.Unstructured{}
		o.SetAPIVersion("v1")
		o.SetKind("Namespace")
		o.SetName("web")
		o.SetAnnotations(annotations)
		check(namespaces.Update(o))
	}
	want := func(when string, global, shared bool) {
		t.Helper()
		row, _, ok := tables.Services.Get(tables.DB.ReadTxn(), tables.Services.ByKey("east/web/shop"))
		if !ok || row.Object.Global != global || row.Object.Shared != shared {
			t.Errorf("%s: the row is %+v", when, row)
		}
	}
	check(s.serviceStore().Add(annotatedService(map[string]string{lb.AnnotationGlobal: "true"})))
	for value, global := range map[string]bool{"true": true, "TRUE": true, "false": false, "": false, "yes": false} {
		annotate(map[string]string{policy.GlobalNamespaceAnnotation: value})
		want("with the value "+value, global, global)
	}

	annotate(map[string]string{policy.GlobalNamespaceAnnotation: "false"})
	check(s.serviceStore().Update(annotatedService(map[string]string{
		lb.AnnotationGlobal: "true", lb.AnnotationShared: "false",
	})))
	want("after an update in a local namespace", false, false)
	annotate(nil)
	want("without the annotation", true, false)
}
