package watch

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"
	"pgregory.net/rapid"
	"sigs.k8s.io/mcs-api/pkg/apis/v1beta1"

	"causeway/internal/cilium"
	"causeway/internal/l4"
	"causeway/internal/problem"
	"causeway/lb"
)

// Cilium derives the second name from the first.
var cart, ciliumsCart = lb.Name{Namespace: "shop", Name: "cart"}, lb.Name{Namespace: "shop", Name: "derived-bsqa4s8pq5"}

// In any order of events, Cilium's derived Service has the pods that the cluster exports.
func TestCiliumsDerivedServiceFollowsTheExport(t *testing.T) {
	service := func(name lb.Name, annotations map[string]string) *corev1.Service {
		s := httpService(name.Name)
		s.Namespace = name.Namespace
		s.Labels = map[string]string{v1beta1.LabelServiceName: cart.Name}
		s.Annotations = annotations
		s.Annotations[lb.AnnotationGlobal] = "true"
		return s
	}
	export := lb.EncodeExport(lb.Export{Ports: []lb.ExportPort{{Name: "http", Protocol: l4.TCP, Port: 80}}})
	theirs := service(ciliumsCart, map[string]string{})
	importing := service(lb.DerivedName(cart), map[string]string{lb.AnnotationImport: cart.Name})
	exporting := service(lb.DerivedName(cart), map[string]string{lb.AnnotationImport: cart.Name, lb.AnnotationExport: export})

	rapid.Check(t, func(r *rapid.T) {
		s, tables := benchSource(t)
		s.cfg.Cilium = true
		txn := tables.DB.WriteTxn(tables.Services, tables.Backends)
		defer txn.Abort()

		var exists, exported bool
		var pods []string
		events := []string{"create", "delete", "export", "unexport", "withdraw", "10.1.0.1", "10.1.0.2"}
		for _, event := range rapid.SliceOf(rapid.SampledFrom(events)).Draw(r, "events") {
			var err error
			switch event {
			case "create":
				exists, err = true, s.services.put(txn, theirs)
			case "delete":
				exists, err = false, s.services.drop(txn, theirs)
			case "export":
				exported, err = true, s.services.put(txn, exporting)
			case "unexport":
				exported, err = false, s.services.put(txn, importing)
			case "withdraw":
				exported, err = false, s.services.drop(txn, importing)
			default:
				pods = []string{event}
				slice := newSlice("cart-x", cart.Name, discoveryv1.Endpoint{Addresses: pods})
				slice.Namespace = cart.Namespace
				err = s.endpointSlices.put(txn, onWire(t, slice))
			}

			var got, want []string
			for _, b := range tables.BackendsOf(txn, ciliumsCart) {
				got = append(got, b.Address.String())
			}
			if exists && exported {
				want = pods
			}
			if err != nil || !slices.Equal(got, want) {
				r.Fatalf("after %s: backends %q, want %q; error: %v", event, got, want, err)
			}
		}
	})
}

func TestWriterOfServiceImports(t *testing.T) {
	type configs = map[string]map[string]string
	on := map[string]string{cilium.MCSKey: "true"}
	off := map[string]string{}
	ours := lb.DerivedName(cart).Name
	theirs := ciliumsCart.Name

	for name, c := range map[string]struct {
		configs                   configs
		derived                   string
		finished, yields, overdue bool
	}{
		"Cilium has no MCS-API":       {configs: configs{"kube-system": off}, derived: ours},
		"a tenant's ConfigMap":        {configs: configs{"kube-system": off, "shop": on}, derived: ours},
		"not listed yet":              {derived: ours, yields: true},
		"enabled":                     {configs: configs{"kube-system": on}, derived: ours, yields: true},
		"disabled without a restart":  {configs: configs{"kube-system": off}, derived: theirs, yields: true},
		"released":                    {configs: configs{"kube-system": on}, derived: ours, finished: true},
		"the operator has taken over": {configs: configs{"kube-system": on}, derived: theirs, finished: true, yields: true, overdue: true},
	} {
		s, _ := benchSource(t)
		imported := &v1beta1.ServiceImport{
			Namespace: cart.Namespace, Name: cart.Name, Annotations: map[string]string{annotationDerived: c.derived}}
		var problems problem.List
		m := &multicluster{
			Source: s, cfg: MirrorConfig{Report: func(now problem.List) { problems = now }}, dirty: map[lb.Name]struct{}{},
			imports: map[lb.Name]*v1beta1.ServiceImport{derivedName(imported): imported},
			cilium:  &ciliumWatch{configs: c.configs, agents: map[string]corev1.PodSpec{}},
		}
		s.activeMulticluster = m

		m.chooseWriter(!c.finished)
		if m.yields != c.yields || (len(problems) > 0) != c.overdue {
			t.Errorf("%s: Cilium writes: %t, problems: %q", name, m.yields, problems)
		}
	}
}
