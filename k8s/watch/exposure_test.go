package watch

import (
	"fmt"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/servicerow"
)

func balancedService(annotation string) *corev1.Service {
	key, value, _ := strings.Cut(annotation, "=")
	s := annotatedService(map[string]string{key: value})
	s.Spec.Type = corev1.ServiceTypeLoadBalancer
	s.Spec.Ports[0].NodePort = 30080
	s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.1"}}
	slimService(s)
	return s
}

func TestExcludedAddressesAreListedForKubeProxy(t *testing.T) {
	for annotation, want := range map[string]string{
		"service.cilium.io/affinity=local":         "",
		"service.cilium.io/type=LoadBalancer":      "30080 10.96.0.9",
		"service.cilium.io/node=edge":              "30080 192.0.2.1",
		"service.cilium.io/node-selectr=role=edge": "30080 192.0.2.1",
		"service.cillium.io/node=edge":             "30080 192.0.2.1",
		"causeway.io/source-ranges=10.0.0.0/8":     "30080 192.0.2.1",
		"service.cilium.io/src-ranges-policy=deny": "192.0.2.1",
	} {
		s := balancedService(annotation)
		s.Spec.LoadBalancerSourceRanges = []string{"198.51.100.0/24"}
		row, warnings, _ := servicerow.Convert(s)

		var got []string
		for _, key := range row.Unexposed {
			if key.Address.IsValid() {
				got = append(got, key.Address.String())
			} else {
				got = append(got, fmt.Sprint(key.Port))
			}
		}
		if strings.Join(got, " ") != want || strings.Contains(fmt.Sprint(warnings), "it is ignored") {
			t.Errorf("%s closes %q, want %q; %v", annotation, got, want, warnings)
		}
	}
}

func TestSourceRangesAnnotationIsTheFieldsDefault(t *testing.T) {
	s := balancedService(corev1.AnnotationLoadBalancerSourceRangesKey + "=10.0.0.0/8, 172.16.0.0/12")
	expect := func(want string) {
		t.Helper()
		row, _, _ := servicerow.Convert(s)
		if got := fmt.Sprint(row.RestrictedIPs, row.SourceRanges); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
	expect("[192.0.2.1] [10.0.0.0/8 172.16.0.0/12]")

	s.Spec.LoadBalancerSourceRanges = []string{"198.51.100.0/24"}
	expect("[192.0.2.1] [198.51.100.0/24]")
}
