package install

import (
	"errors"
	"slices"
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/progress"
)

func TestGatewayCRDOwnership(t *testing.T) {
	testenv.Release(t, testenv.Install)
	c, err := openTest(startControlPlane(t).admin)
	if err != nil {
		t.Fatal(err)
	}
	ctx := t.Context()
	definitions, err := kube.ParseDocuments(GatewayCRDs())
	if err != nil {
		t.Fatal(err)
	}
	crd := func(resource string) kube.Entry {
		return definitions[slices.IndexFunc(definitions, func(e kube.Entry) bool { return e.GetName() == resource+"."+naming.GatewayGroup })]
	}
	var steps stepLog
	report := func(s progress.Step) { steps = append(steps, s) }
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	version := func(e kube.Entry) string {
		t.Helper()
		has, err := c.api.Resource(e).Get(ctx, e.GetName(), metav1.GetOptions{})
		if apierrors.IsNotFound(err) {
			return "missing"
		}
		must(nil, err)
		return has.GetAnnotations()[crds.BundleVersionAnnotation]
	}
	current := crd("gateways").GetAnnotations()[crds.BundleVersionAnnotation]
	for _, before := range []struct{ resource, manager, version string }{
		{"referencegrants", "istio", "v1.2.0"}, {"tcproutes", kube.FieldManager, "v1.99.0"}, {"udproutes", kube.FieldManager, "v1.5.0"},
	} {
		e := kube.Entry{Unstructured: crd(before.resource).DeepCopy()}
		annotations := e.GetAnnotations()
		annotations[crds.BundleVersionAnnotation] = before.version
		e.SetAnnotations(annotations)
		must(c.api.Resource(e).Apply(ctx, e.GetName(), e.Unstructured,
			metav1.ApplyOptions{FieldManager: before.manager}))
	}
	want := func(when string, versions map[string]string) {
		t.Helper()
		for resource, want := range versions {
			if got := version(crd(resource)); got != want {
				t.Errorf("%s: %s is %s, want %s", when, resource, got, want)
			}
		}
	}

	o := sample.Minimal()
	o.Gateway.Enabled = true
	must(nil, c.Install(ctx, o, Settings{Report: report, DryRun: true}))
	want("after a dry run", map[string]string{"gateways": "missing", "udproutes": "v1.5.0"})
	must(nil, c.Install(ctx, o, Settings{Report: report}))
	want("installed", map[string]string{
		"gateways": current, "referencegrants": "v1.2.0", "tcproutes": "v1.99.0", "udproutes": current,
	})
	must(c.api.Resource(chart.GatewayClass()).Get(ctx, "causeway", metav1.GetOptions{}))

	other := chart.GatewayClass()
	other.SetName("other")
	other.Object["spec"] = map[string]any{"controllerName": "example.com/gateway"}
	must(c.api.Resource(other).Create(ctx, other.Unstructured, metav1.CreateOptions{}))
	must(nil, c.crds.RemoveDefinitions(ctx, true, report))
	want("purged while another controller uses them", map[string]string{"gateways": current, "gatewayclasses": current})
	must(nil, errors.Join(c.api.Delete(ctx, other, report), c.crds.RemoveDefinitions(ctx, false, report)))
	want("uninstalled", map[string]string{"gateways": current})
	must(nil, c.crds.RemoveDefinitions(ctx, true, report))
	want("purged", map[string]string{"gateways": "missing", "referencegrants": "v1.2.0"})
}
