package peerings

import (
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
)

func TestTransitAddresses(t *testing.T) {
	node := func(name, internal, external string, ready corev1.ConditionStatus) *corev1.Node {
		n := &corev1.Node{Name: name}
		n.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}}
		n.Status.Addresses = []corev1.NodeAddress{{Type: corev1.NodeInternalIP, Address: internal}}
		if external != "" {
			n.Status.Addresses = append(n.Status.Addresses, corev1.NodeAddress{
				Type: corev1.NodeExternalIP, Address: external,
			})
		}
		return n
	}
	service := func(kind corev1.ServiceType, ingress ...corev1.LoadBalancerIngress) *corev1.Service {
		s := &corev1.Service{Spec: corev1.ServiceSpec{Type: kind, Ports: []corev1.ServicePort{
			{Protocol: corev1.ProtocolUDP, Port: 443, NodePort: 30443}, {Protocol: corev1.ProtocolTCP, Port: 443, NodePort: 30443},
		}}}
		s.Status.LoadBalancer.Ingress = ingress
		return s
	}
	private := []*corev1.Node{
		node("b", "10.0.0.2", "", "True"), node("a", "10.0.0.1", "", "True"),
		node("c", "10.0.0.3", "203.0.113.3", "Unknown"),
	}
	fargate := node("fargate", "10.0.0.9", "", "True")
	fargate.Labels = map[string]string{"eks.amazonaws.com/compute-type": "fargate"}
	for name, c := range map[string]struct {
		service *corev1.Service
		nodes   []*corev1.Node
		want    []string
	}{
		"no Service":            {nil, private, nil},
		"pending load balancer": {service(corev1.ServiceTypeLoadBalancer), private, nil},
		"load balancer": {
			service(corev1.ServiceTypeLoadBalancer, corev1.LoadBalancerIngress{Hostname: "lb.example.com"},
				corev1.LoadBalancerIngress{IP: "2001:db8::1"}),
			private, []string{"lb.example.com:443", "[2001:db8::1]:443"},
		},
		"node port": {service(corev1.ServiceTypeNodePort), private, []string{"10.0.0.1:30443", "10.0.0.2:30443"}},
		"node port with a virtual node and an ExternalIP of another family": {
			service(corev1.ServiceTypeNodePort), []*corev1.Node{fargate, node("g", "10.0.0.7", "2001:db8::7", "True")},
			[]string{"10.0.0.7:30443"},
		},
		"node port with an ExternalIP": {
			service(corev1.ServiceTypeNodePort), append(private[:3:3], node("d", "10.0.0.4", "203.0.113.4", "True")),
			[]string{"203.0.113.4:30443"},
		},
	} {
		if got := TransitAddresses(c.service, c.nodes); !slices.Equal(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
