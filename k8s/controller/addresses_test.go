package controller

import (
	"fmt"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"causeway/k8s/controller/pool"
	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

// balancer is one Service, with statuses written back as by the API server.
type balancer struct {
	t *testing.T
	*addresses
	service   *corev1.Service
	announced string
	events    []pool.Result
}

func newBalancer(t *testing.T) *balancer {
	b := &balancer{t: t, service: &corev1.Service{
		Namespace: "shop", Name: "web", Annotations: map[string]string{},
		Spec: corev1.ServiceSpec{
			Type: corev1.ServiceTypeLoadBalancer, IPFamilies: []corev1.IPFamily{corev1.IPv4Protocol},
		},
	}}
	b.restart("10.0.0.0/24")
	return b
}

func (b *balancer) restart(entries ...string) {
	p, err := pool.Parse(entries)
	if err != nil {
		b.t.Fatal(err)
	}
	b.addresses = newAddresses(p)
	b.announced = ""
}

// expect applies an edit, and checks the status, announcement and Events.
func (b *balancer) expect(edit func(*corev1.Service), status, announced, event string) {
	b.t.Helper()
	b.service = b.service.DeepCopy()
	b.events = nil
	edit(b.service)
	for writes := 0; ; writes++ {
		rows, changes := b.assign(map[routing.ID]objects.Object{objects.IDOf(b.service): b.service}, time.Now())
		for _, row := range rows {
			b.announced = ""
			if row.Announcement != nil {
				b.announced = fmt.Sprint(row.Announcement.Addresses, " local=", row.Announcement.Local)
			}
		}
		b.events = append(b.events, changes.problems...)
		if len(changes.statuses) == 0 {
			break
		}
		b.service = changes.statuses[0]
		if writes > 0 {
			b.t.Fatal("the status is written more than once")
		}
	}
	var got string
	for _, in := range b.service.Status.LoadBalancer.Ingress {
		got += in.IP + in.Hostname
	}
	events := fmt.Sprint(b.events)
	if got != status || b.announced != announced || !strings.Contains(events, event) || (event == "" && b.events != nil) {
		b.t.Fatalf("got status %q, announcement %q and Events %s; want %q, %q and %q",
			got, b.announced, events, status, announced, event)
	}
	if marked := len(b.service.Status.Conditions) > 0; marked != (announced != "") {
		b.t.Fatalf("with announcement %q, the conditions are %v", announced, b.service.Status.Conditions)
	}
}

func unchanged(*corev1.Service) {}

func annotate(name, value string) func(*corev1.Service) {
	return func(s *corev1.Service) { s.Annotations[name] = value }
}

func TestRequestedAddresses(t *testing.T) {
	b := newBalancer(t)
	b.expect(unchanged, "10.0.0.1", "[10.0.0.1] local=false", "")
	//lint:ignore SA1019 Services and load balancers still use it.
	b.expect(func(s *corev1.Service) { s.Spec.LoadBalancerIP = "10.0.0.7" }, "10.0.0.7", "[10.0.0.7] local=false", "")
	b.expect(annotate("lbipam.cilium.io/ips", "10.0.0.8"), "10.0.0.8", "[10.0.0.8] local=false", "")
	b.expect(annotate(gateway.AnnotationRequestedIPs, "10.0.0."), "10.0.0.8", "[10.0.0.8] local=false",
		"InvalidAddressRequest")
	b.expect(annotate(gateway.AnnotationRequestedIPs, "10.9.9.9"), "", "", "not in the address pool")
}

func TestSettingsOfOtherLoadBalancers(t *testing.T) {
	for _, name := range []string{"metallb.io/loadBalancerIPs", "metallb.universe.tf/loadBalancerIPs"} {
		b := newBalancer(t)
		b.expect(annotate(name, "10.0.0.7"), "10.0.0.7", "[10.0.0.7] local=false", "")
		b.expect(annotate(name, "10.9.9.9"), "10.0.0.7", "[10.0.0.7] local=false", "already has another address")
		b.expect(annotate(gateway.AnnotationRequestedIPs, "10.0.0.8"), "10.0.0.8", "[10.0.0.8] local=false", "")
		newBalancer(t).expect(annotate(name, "10.9.9.9"), "", "", "not in the address pool")
	}
	newBalancer(t).expect(annotate("metallb.io/address-pool", "second"), "10.0.0.1", "[10.0.0.1] local=false",
		"only one address pool")
	newBalancer(t).expect(annotate("metallb.io/address-pool", "internal"), "", "", "may be public")
	newBalancer(t).expect(func(s *corev1.Service) { s.Spec.LoadBalancerClass = new("io.cilium/l2-announcer") }, "", "",
		"recreate the Service")
}

func TestPoolChanges(t *testing.T) {
	b := newBalancer(t)
	b.expect(unchanged, "10.0.0.1", "[10.0.0.1] local=false", "")
	b.restart("10.1.0.0/24", "10.0.0.0/24")
	b.expect(unchanged, "10.0.0.1", "[10.0.0.1] local=false", "")
	b.restart("10.1.0.0/24")
	b.expect(unchanged, "10.1.0.1", "[10.1.0.1] local=false", "")
	b.restart()
	b.expect(unchanged, "", "", "")
	b.expect(func(s *corev1.Service) { s.Spec.LoadBalancerClass = new(gateway.PoolClass) }, "", "", "no address pool")
}

func TestOtherControllers(t *testing.T) {
	for _, foreign := range []corev1.LoadBalancerIngress{{IP: "10.0.0.9"}, {Hostname: "lb.example"}} {
		b := newBalancer(t)
		b.expect(unchanged, "10.0.0.1", "[10.0.0.1] local=false", "")
		b.expect(func(s *corev1.Service) { s.Status.LoadBalancer.Ingress[0] = foreign },
			foreign.IP+foreign.Hostname, "", "")
		b.restart("10.0.0.0/24")
		b.expect(unchanged, foreign.IP+foreign.Hostname, "", "")
	}
	newBalancer(t).expect(func(s *corev1.Service) { s.Spec.LoadBalancerClass = new("example.com/other") }, "", "", "")
}

func TestTrafficPolicyAndType(t *testing.T) {
	b := newBalancer(t)
	b.expect(func(s *corev1.Service) { s.Spec.ExternalTrafficPolicy = corev1.ServiceExternalTrafficPolicyLocal },
		"10.0.0.1", "[10.0.0.1] local=true", "")
	b.expect(func(s *corev1.Service) {
		s.Labels = map[string]string{gateway.LabelServiceProxy: gateway.ServiceProxyName}
	}, "10.0.0.1", "[10.0.0.1] local=false", "")
	b.expect(func(s *corev1.Service) {
		s.Spec.Type = corev1.ServiceTypeClusterIP
		s.Status.LoadBalancer.Ingress = nil
	},
		"", "", "")
}
