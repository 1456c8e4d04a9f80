package controller

import (
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/objects"
	"causeway/k8s/watch"
	"causeway/kvstore"
	"causeway/lb/globaldns"
	"causeway/lb/globaldns/declare"
	"causeway/lb/routing"
)

func balancedService(namespace, name string, in corev1.LoadBalancerIngress) *corev1.Service {
	s := &corev1.Service{Namespace: namespace, Name: name, Spec: corev1.ServiceSpec{
		Type: corev1.ServiceTypeLoadBalancer, Ports: []corev1.ServicePort{{Protocol: corev1.ProtocolTCP, Port: 53}},
	}}
	s.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{in}
	return s
}

func TestServicesDeclareNames(t *testing.T) {
	stored := map[string]string{globaldns.DeclarationsPrefix + "stale": "{}"}
	task := &dnsNames{
		zones: []string{"g.test"}, server: dnsServiceID("mesh"),
		registry: declare.NewRegistry([]kvstore.Entry{{Key: globaldns.DeclarationsPrefix + "stale", Value: []byte("{}")}}),
		services: map[routing.ID]declare.Request{}, problems: map[routing.ID][]string{},
		get: func(routing.ID) objects.Object { return nil },
		write: func(ops []kvstore.Op) {
			for _, op := range ops {
				stored[op.Key] = string(op.Value)
				if op.Kind == kvstore.OpDelete {
					delete(stored, op.Key)
				}
			}
		},
	}
	expect := func(s *corev1.Service, path, value, problem string) {
		t.Helper()
		_, write := task.update(changes(s.DeepCopy()))
		write(nil)
		if got := stored[globaldns.DeclarationsPrefix+path]; !strings.Contains(got, value) || (value == "" && got != "") {
			t.Errorf("%s is %s, want %q", path, got, value)
		}
		got := strings.Join(task.problems[objects.IDOf(s)], "; ")
		if !strings.Contains(got, problem) || (problem == "" && got != "") {
			t.Errorf("the problems are %q, want %q", got, problem)
		}
	}
	const path = "shop/Service/db"
	s := balancedService("shop", "db", corev1.LoadBalancerIngress{Hostname: "LB.example.com"})
	expect(s, "stale", "", "")
	s.Annotations = map[string]string{declare.Annotation: "true"}
	expect(s, path, "", "it has no host name")
	s.Annotations[declare.AnnotationHosts] = "db.g.test"
	expect(s, path, `"hostname":"lb.example.com","port":53,"hosts":[{"name":"db.g.test"`, "")
	s.Status.LoadBalancer.Ingress[0].IP = "192.0.2.7"
	expect(s, path, `"addresses":["192.0.2.7"],"port":53`, "")
	s.Spec.Type = corev1.ServiceTypeClusterIP
	expect(s, path, "", "not LoadBalancer")

	server := balancedService("mesh", watch.GlobalDNSService, corev1.LoadBalancerIngress{IP: "192.0.2.53"})
	expect(server, globaldns.NameServerID.Path(), "192.0.2.53", "")
}

func TestDNSEndpointsHaveTheNamesThatRBACAllows(t *testing.T) {
	s := balancedService("mesh", watch.GlobalDNSService, corev1.LoadBalancerIngress{})
	s.Spec.IPFamilies = []corev1.IPFamily{corev1.IPv4Protocol, corev1.IPv6Protocol}
	task := newDNSEndpoints("mesh")
	now := time.Now()
	all := task.derive(changes(s, targetNode(1), targetNode(2)), now)
	if len(all) != 2 || all[0].Name != s.Name+"-ipv4" || all[1].Name != s.Name+"-ipv6" || len(all[0].Endpoints) != 2 {
		t.Fatalf("got %v", all)
	}
	if again := task.derive(changes(targetNode(1)), now); again != nil {
		t.Errorf("an unchanged node rewrote %v", again)
	}
}
