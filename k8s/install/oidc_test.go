package install

import (
	"fmt"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/options"
)

func TestOIDCServiceLeadsToTheControllersPort(t *testing.T) {
	for issuer, want := range map[string]bool{"": false, "https://oidc.example": true} {
		o := sample.Minimal()
		o.WorkloadIdentity = options.WorkloadIdentity{Enabled: true, JWT: options.JWT{Issuer: issuer, Port: 8975}}
		objects, err := Objects(o)
		if err != nil {
			t.Fatal(err)
		}

		args := podOf(t, o, naming.ControllerComponent).Spec.Containers[0].Args
		served := false
		for _, object := range objects {
			if s, ok := object.(*corev1.Service); ok && s.Name == "causeway-oidc" {
				served = slices.Contains(args, fmt.Sprint("--oidc-listen=:", s.Spec.Ports[0].TargetPort.IntVal))
			}
		}
		if served != want {
			t.Errorf("issuer %q: served is %t", issuer, served)
		}
	}
}
