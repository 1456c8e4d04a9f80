package watch

import (
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestPreservesClientIPs(t *testing.T) {
	const preserve = "stickiness.enabled=true,preserve_client_ip.enabled=true"
	for _, c := range []struct {
		annotations map[string]string
		protocol    corev1.Protocol
		want        bool
	}{
		{map[string]string{awsTargetType: "ip", awsTargetGroups: preserve}, "TCP", true},
		{map[string]string{awsType: "nlb-ip"}, "UDP", true},
		{map[string]string{awsTargetType: "ip"}, "TCP", false},
		{map[string]string{awsTargetType: "instance", awsTargetGroups: preserve}, "TCP", false},
		{map[string]string{awsTargetType: "ip", awsScheme: "internet-facing"}, "UDP", false},
		{nil, "UDP", false},
	} {
		s := &corev1.Service{Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeLoadBalancer, Ports: []corev1.ServicePort{{Protocol: c.protocol}},
		}}
		s.Annotations = c.annotations

		slimService(s)
		if got := preservesClientIPs(s); got != c.want {
			t.Errorf("%s with %v: got %t", c.protocol, c.annotations, got)
		}
	}
}
