package install

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/install/internal/naming"
)

func TestJWTOptionsAreValidated(t *testing.T) {
	for want, w := range map[string]WorkloadIdentity{
		"require --workload-identity": {JWT: JWT{TTL: "1m"}},
		`--jwt-ttl: "2h"`:             {Enabled: true, JWT: JWT{TTL: "2h"}},
		"trailing slash":              {Enabled: true, JWT: JWT{Issuer: "https://oidc.example/"}},
		"--oidc-port":                 {Enabled: true, JWT: JWT{Issuer: "https://oidc.example", Port: 7966}},
	} {
		o := testOptions()
		o.WorkloadIdentity = w
		if err := o.Check(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %s", err, want)
		}
	}
}

func TestOIDCServiceLeadsToTheControllersPort(t *testing.T) {
	for issuer, want := range map[string]bool{"": false, "https://oidc.example": true} {
		o := testOptions()
		o.WorkloadIdentity = WorkloadIdentity{Enabled: true, JWT: JWT{Issuer: issuer, Port: 8975}}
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
