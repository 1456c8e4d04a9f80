package controller

import (
	"fmt"
	"slices"
	"testing"

	corev1 "k8s.io/api/core/v1"
	"k8s.io/apimachinery/pkg/util/intstr"

	"causeway/k8s/objects"
	"causeway/k8s/watch"
	"causeway/lb/routing"
)

func TestTransitEndpointsFollowNodes(t *testing.T) {
	task := newTransitEndpoints("mesh")
	node := func(n int, ready corev1.ConditionStatus, labels map[string]string) *corev1.Node {
		return &corev1.Node{Name: fmt.Sprintf("ip-%d.ec2.internal", n), Labels: labels, Status: corev1.NodeStatus{
			Conditions: []corev1.NodeCondition{{Type: corev1.NodeReady, Status: ready}},
			Addresses: []corev1.NodeAddress{
				{Type: corev1.NodeExternalIP, Address: "203.0.113.1"},
				{Type: corev1.NodeInternalIP, Address: fmt.Sprint("10.0.0.", n)},
			},
		}}
	}
	change := func(all ...objects.Object) (ready []string) {
		changed := map[routing.ID]objects.Object{}
		for _, o := range all {
			changed[objects.IDOf(o)] = o
		}
		task.update(changed)
		for _, e := range task.written.Endpoints {
			if *e.Conditions.Ready {
				ready = append(ready, e.Addresses[0])
			}
		}
		return slices.Sorted(slices.Values(ready))
	}
	all := []objects.Object{&corev1.Service{Namespace: "mesh", Name: watch.TransitService, Spec: corev1.ServiceSpec{
		Ports: []corev1.ServicePort{{
			Name: "udp", Protocol: corev1.ProtocolUDP, Port: 443, TargetPort: intstr.FromInt32(7970),
		}},
	}}}
	for n := range 6 {
		all = append(all, node(n, corev1.ConditionTrue, nil))
	}
	if got := change(all...); len(got) != 3 || *task.written.Ports[0].Port != 7970 {
		t.Errorf("without labels: endpoints %q, ports %v", got, task.written.Ports)
	}
	before := change(all...)
	for n := 10; n < 100; n++ {
		all = append(all, node(n, corev1.ConditionTrue, map[string]string{"eks.amazonaws.com/compute-type": "fargate"}))
	}
	if got := change(all...); !slices.Equal(got, before) {
		t.Errorf("with Fargate nodes: %q, want %q", got, before)
	}
	labeled := map[string]string{watch.LabelTransit: "true"}
	if got := change(node(1, corev1.ConditionTrue, labeled), node(4, corev1.ConditionTrue, labeled)); !slices.Equal(got,
		[]string{"10.0.0.1", "10.0.0.4"}) {
		t.Errorf("with two labeled nodes: %q", got)
	}
	if got := change(node(4, corev1.ConditionUnknown, labeled)); !slices.Equal(got, []string{"10.0.0.1"}) {
		t.Errorf("with one of them down: %q", got)
	}
}
