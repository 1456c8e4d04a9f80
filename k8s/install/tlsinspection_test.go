package install

import (
	"testing"

	apierrors "k8s.io/apimachinery/pkg/api/errors"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/progress"
)

func TestTLSInspectionInstallsOnlyTheGrantCRD(t *testing.T) {
	testenv.Release(t, testenv.Install)
	o := sample.Minimal()
	o.TLSInspection.Enabled = true
	for name, install := range map[string]func(*testClient) error{
		"CLI": func(c *testClient) error { return c.Install(t.Context(), o, Settings{Report: func(progress.Step) {}}) },
		"Helm": func(c *testClient) error {
			return c.Prepare(t.Context(), Preparation{Namespace: o.Namespace, TLSInspection: true}, func(progress.Step) {})
		},
	} {
		t.Run(name, func(t *testing.T) {
			c, err := openTest(startControlPlane(t).admin)
			if err == nil {
				err = install(c)
			}
			if err != nil {
				t.Fatal(err)
			}
			definitions, err := kube.ParseDocuments(GatewayCRDs())
			if err != nil {
				t.Fatal(err)
			}
			for _, e := range definitions {
				_, err := c.api.Resource(e).Get(t.Context(), e.GetName(), metav1.GetOptions{})
				if wanted := e.GetName() == crds.GrantName; (wanted && err != nil) || (!wanted && !apierrors.IsNotFound(err)) {
					t.Errorf("getting %s: %v", e, err)
				}
			}
		})
	}
}
