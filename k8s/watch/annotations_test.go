package watch

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"causeway/k8s/servicerow"
	"causeway/lb"
)

func annotatedService(annotations map[string]string) *corev1.Service {
	s := &corev1.Service{Spec: corev1.ServiceSpec{
		ClusterIP: "10.96.0.9", ClusterIPs: []string{"10.96.0.9"},
		Selector: map[string]string{"app": "shop"}, Ports: []corev1.ServicePort{{Port: 80}},
	}}
	s.Namespace = "web"
	s.Name = "shop"
	s.Annotations = maps.Clone(annotations)
	return s
}

func TestPoolAnnotationsAreAccepted(t *testing.T) {
	s := annotatedService(map[string]string{
		lb.AnnotationGlobal: "true", "causeway.io/load-balancer-ips": "192.0.2.1", "lbipam.cilium.io/ips": "192.0.2.1",
	})
	if row, remarks, _ := servicerow.Convert(s); !row.Global || len(row.Annotations) != 1 || remarks != nil {
		t.Errorf("%+v, %v", row, remarks)
	}
}

func TestGlobalDNSAnnotationsAreNotExported(t *testing.T) {
	s := annotatedService(map[string]string{
		lb.AnnotationGlobal: "true", "causeway.io/global-dns": "true", "causeway.io/global-dns-hosts": "shop.g.test",
	})
	if row, remarks, _ := servicerow.Convert(s); !row.Global || len(row.Annotations) != 1 || remarks != nil {
		t.Errorf("%+v, %v", row, remarks)
	}
}

func TestLegacyCiliumAnnotations(t *testing.T) {
	row, remarks, _ := servicerow.Convert(annotatedService(map[string]string{
		"io.cilium/global-service": "true", "io.cilium/shared-service": "false",
		"io.cilium/service-affinity": "remote", lb.AnnotationAffinity: "local",
	}))
	if !row.Global || row.Shared || row.Affinity != lb.AffinityLocal || remarks != nil {
		t.Errorf("%+v, %v", row, remarks)
	}
}

func TestSourceDenyListFailsClosed(t *testing.T) {
	s := annotatedService(map[string]string{"service.cilium.io/src-ranges-policy": "deny"})
	s.Spec.Type = corev1.ServiceTypeLoadBalancer
	s.Spec.LoadBalancerSourceRanges = []string{"198.51.100.0/24"}
	s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.1"}}
	if row, _, _ := servicerow.Convert(s); len(row.RestrictedIPs) != 1 || len(row.SourceRanges) != 0 {
		t.Errorf("%v admits %v", row.RestrictedIPs, row.SourceRanges)
	}
}

func TestServiceIsExposedOnlyWhereItsOwnerAllows(t *testing.T) {
	for annotation, want := range map[string]string{
		"":                                          "[10.96.0.9] 30080 [198.51.100.7 192.0.2.1]",
		"service.cilium.io/type=ClusterIP":          "[10.96.0.9] 0 [198.51.100.7]",
		"service.cilium.io/type=NodePort":           "[] 30080 [198.51.100.7]",
		"service.cilium.io/type=LoadBalancer":       "[] 0 [198.51.100.7 192.0.2.1]",
		"service.cilium.io/type=Loadbalancer":       "[10.96.0.9] 0 []",
		"service.cilium.io/node=edge":               "[10.96.0.9] 0 []",
		"service.cilium.io/node-selector=role=edge": "[10.96.0.9] 0 []",
	} {
		key, value, _ := strings.Cut(annotation, "=")
		s := annotatedService(map[string]string{key: value})
		s.Spec.Type = corev1.ServiceTypeLoadBalancer
		s.Spec.ExternalIPs = []string{"198.51.100.7"}
		s.Spec.Ports[0].NodePort = 30080
		s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: "192.0.2.1"}}
		slimService(s)

		row, warnings, _ := servicerow.Convert(s)
		if got := fmt.Sprint(row.ClusterIPs, row.Ports[0].NodePort, row.ExternalIPs); got != want {
			t.Errorf("%s: served at %s, want %s; %v", annotation, got, want, warnings)
		}

		metav1.SetMetaDataAnnotation(&s.ObjectMeta, lb.AnnotationGlobal, "true")
		row, warnings, _ = servicerow.Convert(s)
		if !row.Shared || len(row.ClusterIPs) != 1 {
			t.Errorf("%s: a global Service becomes %+v, with %v", annotation, row, warnings)
		}
	}
}

func TestProtectionsAmongTheLabels(t *testing.T) {
	for _, c := range []struct {
		key, value     string
		shared, closed bool
	}{
		{lb.AnnotationShared, "true", true, false},
		{lb.AnnotationShared, "false", false, false},
		{lb.AnnotationFailover, "west", true, true},
		{lb.AnnotationFailoverStrict, "true", true, true},
		{lb.AnnotationFailoverStrict, "false", true, false},
	} {
		s := annotatedService(map[string]string{lb.AnnotationGlobal: "true"})
		s.Labels = map[string]string{c.key: c.value}

		row, _, _ := servicerow.Convert(s)
		if row.Shared != c.shared || (lb.OnlyClusters(row.Annotations) == lb.NoClusters) != c.closed {
			t.Errorf("%+v: got %+v", c, row)
		}
	}
}
