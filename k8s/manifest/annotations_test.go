package manifest

import (
	"maps"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/servicerow"
	"causeway/lb"
)

func TestUnimplementedCiliumAnnotations(t *testing.T) {
	others := map[string]string{lb.AnnotationGlobal: "true", lb.AnnotationL7: "enabled"}
	for key, value := range map[string]string{
		"service.cilium.io/forwarding-mode": "dsr", "service.cilium.io/weight": "10",
		"service.cilium.io/node": "edge", "service.cilium.io/node-selector": "role=edge",
		"service.cilium.io/proxy-delegation": "none", "service.cilium.io/src-ranges-policy": "deny",
		"lbipam.cilium.io/sharing-key": "edge",
	} {
		s := annotatedService(others)
		s.Annotations[key] = value
		row, remarks, _ := servicerow.Convert(s)
		if !row.Global || !maps.Equal(row.Annotations, others) || len(remarks) != 1 || remarks[0].IsUserError() ||
			!strings.Contains(remarks[0].Message, key) {
			t.Errorf("%s: %+v, %v", key, row, remarks)
		}
		if d, err := convert(s, false); err != nil || !d.Global || !maps.Equal(d.Annotations, others) || len(d.Warnings) != 1 {
			t.Errorf("%s in a manifest: %+v, %v", key, d, err)
		}
	}
}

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
