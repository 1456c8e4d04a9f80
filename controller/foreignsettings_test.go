package controller

import (
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/controller/pool"
)

func TestServiceForAPrivatePoolGetsNoAddress(t *testing.T) {
	addresses, err := pool.Parse([]string{"192.0.2.64/27"})
	if err != nil {
		t.Fatal(err)
	}

	for name, refused := range map[string]bool{"internal": true, "production": false} {
		s := &corev1.Service{Annotations: map[string]string{"metallb.io/address-pool": name}}
		s.Spec.Type = corev1.ServiceTypeLoadBalancer
		if request, problems := requestOf(s, addresses); request.Frozen != refused {
			t.Errorf("pool %s: the request is %+v, with %v", name, request, problems)
		}
	}
}
