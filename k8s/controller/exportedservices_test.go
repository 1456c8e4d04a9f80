package controller

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	mcs "sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/k8s/objects"
	"causeway/lb/routing"
)

func TestExportedNamespace(t *testing.T) {
	cache := map[routing.ID]objects.Object{}
	now := time.Unix(1, 0)
	task := newExportedServices("causeway-system", func(id routing.ID) objects.Object { return cache[id] }, func() {})

	named := func(name string, labels map[string]string) metav1.ObjectMeta {
		return metav1.ObjectMeta{Namespace: "default", Name: name, Labels: labels}
	}
	annotated := func(value string) objects.Object {
		annotations := map[string]string{objects.AnnotationExportServices: value}
		return &corev1.Namespace{Name: "default", Annotations: annotations}
	}

	// change runs the task until it has nothing left to do, and compares the exports.
	change := func(want string, all ...objects.Object) {
		t.Helper()
		changed := map[routing.ID]objects.Object{}
		for _, o := range all {
			changed[objects.IDOf(o)] = o
		}

		for round := range 3 {
			maps.Copy(cache, changed)
			create, remove := task.derive(changed, now)
			if round == 0 && len(create) > 0 {
				t.Error("a chart has no time to create its own export")
			}

			changed, now = map[routing.ID]objects.Object{}, now.Add(exportDelay)
			for _, s := range create {
				export := &mcs.ServiceExport{ObjectMeta: named(s.Name, map[string]string{objects.LabelExportedBy: "namespace"})}
				changed[objects.IDOf(export)] = export
			}
			for _, id := range remove {
				changed[id] = nil
			}
		}

		var exports []string
		for id, o := range cache {
			if id.Kind == objects.KindServiceExport && o != nil {
				exports = append(exports, id.Name)
			}
		}
		slices.Sort(exports)
		if fmt.Sprint(exports) != want {
			t.Errorf("got the exports %v, want %s", exports, want)
		}
	}

	change("[mine]",
		&corev1.Service{ObjectMeta: named("web", map[string]string{"tier": "front"})},
		&corev1.Service{ObjectMeta: named("db", nil)},
		&corev1.Service{ObjectMeta: named("mine", nil)}, &mcs.ServiceExport{ObjectMeta: named("mine", nil)},
		&corev1.Service{ObjectMeta: named("kubernetes", nil)},
		&corev1.Service{ObjectMeta: named("derived-1", map[string]string{mcs.LabelServiceName: "web"})},
		&corev1.Service{ObjectMeta: named("alias", nil), Spec: corev1.ServiceSpec{Type: corev1.ServiceTypeExternalName}})
	change("[db mine web]", annotated("*"))
	change("[mine web]", annotated("tier=front"))

	for _, invalid := range []string{"tier in (", "", "true"} {
		change("[mine web]", annotated(invalid))
		if len(task.invalid) != 1 {
			t.Errorf("%q gets no Event", invalid)
		}
	}

	change("[mine]", annotated("tier=front"), &corev1.Service{ObjectMeta: named("web", nil)})
	change("[db mine web]", annotated("!tier"))
	change("[mine]", &corev1.Namespace{Name: "default"})
}
