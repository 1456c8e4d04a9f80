package controller

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/k8s/objects"
	"causeway/k8s/watch"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

const excludedLabel = corev1.LabelNodeExcludeBalancers + "="

// targetNode returns a ready node. labels are KEY=VALUE.
func targetNode(n int, labels ...string) *corev1.Node {
	node := &corev1.Node{Name: fmt.Sprint("n", n), Labels: map[string]string{}}
	node.Status.Conditions = []corev1.NodeCondition{{Type: corev1.NodeReady, Status: corev1.ConditionTrue}}
	node.Status.Addresses = []corev1.NodeAddress{
		{Type: corev1.NodeInternalIP, Address: fmt.Sprintf("10.0.%d.%d", n/256, n%256)},
		{Type: corev1.NodeInternalIP, Address: fmt.Sprint("fd00::", n)},
	}
	for _, label := range labels {
		key, value, _ := strings.Cut(label, "=")
		node.Labels[key] = value
	}
	return node
}

func agentOn(n int, name string, phase corev1.PodPhase) *corev1.Pod {
	return &corev1.Pod{
		Namespace: "mesh", Name: name,
		Spec: corev1.PodSpec{NodeName: fmt.Sprint("n", n)}, Status: corev1.PodStatus{Phase: phase},
	}
}

func changes(all ...objects.Object) map[routing.ID]objects.Object {
	changed := map[routing.ID]objects.Object{}
	for _, o := range all {
		changed[objects.IDOf(o)] = o
	}
	return changed
}

// readyTargets lists the ready endpoints as ADDRESS:PORT[=POD].
func readyTargets(all ...*discoveryv1.EndpointSlice) string {
	var found []string
	for _, slice := range all {
		for _, e := range slice.Endpoints {
			text := fmt.Sprint(e.Addresses[0], ":", *slice.Ports[0].Port)
			if ref := e.TargetRef; ref != nil && ref.Kind == "Pod" && ref.Namespace == "mesh" {
				text += "=" + ref.Name
			}
			if *e.Conditions.Ready {
				found = append(found, text)
			}
		}
	}
	return strings.Join(slices.Sorted(slices.Values(found)), " ")
}

func generatedService(families ...corev1.IPFamily) *corev1.Service {
	return &corev1.Service{
		Namespace: "shop", Name: "edge",
		Labels: map[string]string{gateway.LabelServiceProxy: gateway.ServiceProxyName},
		Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeLoadBalancer, IPFamilies: families,
			Ports: []corev1.ServicePort{{Name: "tcp-80", Port: 80, NodePort: 30080}},
		},
	}
}

func TestGatewayEndpointsAreTheAgents(t *testing.T) {
	g := newGatewayEndpoints(false)
	s := generatedService(corev1.IPv4Protocol)
	now := time.Now()
	expect := func(what string, changed map[routing.ID]objects.Object, want string) {
		t.Helper()
		if got := readyTargets(g.derive(changed, now)[s]...); got != want {
			t.Errorf("%s: wrote %q, want %q", what, got, want)
		}
	}
	deleted := func(pod string) map[routing.ID]objects.Object {
		return map[routing.ID]objects.Object{{Kind: kindPod, Namespace: "mesh", Name: pod}: nil}
	}
	expect("no nodes", changes(s), "192.0.2.1:30080")
	expect("agents that are not pods", changes(targetNode(1), targetNode(2)), "10.0.0.1:30080 10.0.0.2:30080")
	expect("one node has an agent", changes(agentOn(1, "a", corev1.PodRunning)), "10.0.0.1:30080=a")
	expect("a new agent starts", changes(agentOn(2, "b", corev1.PodPending)), "10.0.0.1:30080=a")
	expect("it runs", changes(agentOn(2, "b", corev1.PodRunning)), "10.0.0.1:30080=a 10.0.0.2:30080=b")
	expect("it is deleted", deleted("b"), "")
	expect("it is replaced", changes(agentOn(2, "c", corev1.PodPending)), "10.0.0.1:30080=a 10.0.0.2:30080=c")
	expect("a node is excluded", changes(targetNode(1, excludedLabel)), "10.0.0.2:30080=c")
	expect("the other loses its agent", deleted("c"), "")
	now = now.Add(2 * agentGrace)
	expect("only the excluded one is left", nil, "10.0.0.1:30080=a")
	s = generatedService(corev1.IPv6Protocol, corev1.IPv4Protocol)
	expect("dual-stack", changes(s), "10.0.0.1:30080=a fd00::1:30080=a")

	if got := newGatewayEndpoints(true).derive(changes(s, targetNode(1)), now); len(got) > 0 {
		t.Errorf("a Service of the pool has endpoints: %v", got)
	}
}

func TestGatewayEndpointsOfALargeCluster(t *testing.T) {
	g := newGatewayEndpoints(false)
	s := generatedService(corev1.IPv4Protocol)
	all := []objects.Object{s, targetNode(0, corev1.LabelTopologyZone+"=small")}
	for n := 1; n < 1500; n++ {
		all = append(all, targetNode(n, corev1.LabelTopologyZone+"=large"))
	}
	endpoints := g.derive(changes(all...), time.Now())[s][0].Endpoints
	if len(endpoints) != maxGatewayTargets || *endpoints[0].Zone != "small" {
		t.Errorf("%d endpoints, the first in zone %s", len(endpoints), *endpoints[0].Zone)
	}
}

func TestTransitEndpointsSkipExcludedNodes(t *testing.T) {
	task := newTransitEndpoints("mesh")
	expect := func(what, want string, all ...objects.Object) {
		t.Helper()
		task.update(changes(all...))
		if readyTargets(task.written) != want {
			t.Errorf("%s: got %q, want %q", what, readyTargets(task.written), want)
		}
	}
	expect("all are excluded", "10.0.0.1:7970=a 10.0.0.2:7970=b",
		&corev1.Service{
			Namespace: "mesh", Name: watch.TransitService,
			Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 7970}}},
		},
		targetNode(1, excludedLabel), agentOn(1, "a", corev1.PodRunning),
		targetNode(2, excludedLabel), agentOn(2, "b", corev1.PodRunning))
	expect("a node without an agent", "10.0.0.1:7970=a 10.0.0.2:7970=b", targetNode(3))
	expect("it has one", "10.0.0.3:7970=c", agentOn(3, "c", corev1.PodRunning))
	expect("the transit label wins", "10.0.0.2:7970=b", targetNode(2, excludedLabel, watch.LabelTransit+"=true"))
}
