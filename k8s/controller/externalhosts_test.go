package controller

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	discoveryv1 "k8s.io/api/discovery/v1"

	"causeway/k8s/controller/internal/dnswatch"
	"causeway/k8s/objects"
	"causeway/lb/routing"
)

// hostsFixture is the task with a scripted name server, and an API server that stores its writes.
type hostsFixture struct {
	*testing.T
	task   *externalHosts
	answer dnswatch.State
	slices map[routing.ID]objects.Object
}

// elect starts a new term, which has no answer yet.
func (f *hostsFixture) elect(all ...objects.Object) {
	f.answer = dnswatch.State{}
	f.task = &externalHosts{
		allowed: []netip.Prefix{netip.MustParsePrefix("10.0.8.0/24"), netip.MustParsePrefix("169.0.0.0/8")},
		follow:  func(map[dnswatch.Question]bool) {}, stateOf: func(dnswatch.Question) dnswatch.State { return f.answer },
		services: map[routing.ID]*corev1.Service{}, slices: map[routing.ID]*discoveryv1.EndpointSlice{},
	}
	f.task.note(f.slices)
	f.put(all...)
}

func (f *hostsFixture) put(all ...objects.Object) {
	for _, o := range all {
		f.task.note(map[routing.ID]objects.Object{objects.IDOf(o): o})
	}
}

func (f *hostsFixture) resolve(ips ...string) {
	f.answer = dnswatch.State{Known: true}
	for _, ip := range ips {
		f.answer.Addresses = append(f.answer.Addresses, netip.MustParseAddr(ip))
	}
}

func (f *hostsFixture) want(addresses, warning string) {
	f.Helper()
	writes := f.task.derive()
	for slice := range writes.apply {
		f.slices[objects.IDOf(slice)] = slice
		f.put(slice)
	}
	for _, id := range writes.remove {
		delete(f.slices, id)
		f.task.note(map[routing.ID]objects.Object{id: nil})
	}

	var stored, warnings []string
	for _, slice := range f.slices {
		for _, endpoint := range slice.(*discoveryv1.EndpointSlice).Endpoints {
			stored = append(stored, endpoint.Addresses...)
		}
	}
	for _, messages := range writes.warnings {
		warnings = append(warnings, messages...)
	}

	if fmt.Sprint(stored) != addresses || !strings.Contains(fmt.Sprint(warnings), warning) || (warning == "") != (warnings == nil) {
		f.Errorf("got %v and %q, want %s and %q", stored, warnings, addresses, warning)
	}
	if again := f.task.derive(); len(again.apply)+len(again.remove) > 0 {
		f.Errorf("it writes again: %v", again)
	}
}

func serviceOfHost(host string) *corev1.Service {
	return &corev1.Service{
		Namespace: "shop", Name: "db", Annotations: map[string]string{annotationExternalHost: host},
		Spec: corev1.ServiceSpec{Ports: []corev1.ServicePort{{Port: 5432}}},
	}
}

func TestExternalHostUsesOnlyAllowedAnswers(t *testing.T) {
	node := &corev1.Node{Status: corev1.NodeStatus{Addresses: []corev1.NodeAddress{{Address: "10.0.8.9"}}}}
	f := &hostsFixture{T: t, slices: map[routing.ID]objects.Object{}}
	f.elect(serviceOfHost("DB.example.com."), node)
	f.want("[]", "")

	f.resolve("10.0.8.1", "10.0.9.1")
	f.want("[10.0.8.1]", "10.0.9.1 is outside the allowed CIDRs")
	f.resolve("169.254.169.254")
	f.want("[]", "169.254.169.254")
	f.resolve("10.0.8.9")
	f.want("[]", "belongs to a node")
	f.resolve()
	f.want("[]", "has no address")
}

func TestExternalHostIgnoresAnotherHorizon(t *testing.T) {
	f := &hostsFixture{T: t, slices: map[routing.ID]objects.Object{}}
	f.elect(serviceOfHost("db.example.com"))
	f.resolve("10.0.8.1")
	f.want("[10.0.8.1]", "")

	f.resolve("203.0.113.1")
	f.answer.Fallback = true
	f.want("[10.0.8.1]", "check the first name server")

	f.resolve("10.0.8.2")
	f.answer.Fallback = true
	f.want("[10.0.8.2]", "")
}

func TestExternalHostOutlastsItsLeader(t *testing.T) {
	f := &hostsFixture{T: t, slices: map[routing.ID]objects.Object{}}
	stored := func() {
		f.elect(serviceOfHost("db.example.com"))
		f.resolve("10.0.8.1")
		f.want("[10.0.8.1]", "")
	}

	stored()
	f.elect(serviceOfHost("db.example.com"))
	f.answer.Problem = "timeout"
	f.want("[10.0.8.1]", "have failed since")

	f.task.allowed = f.task.allowed[1:]
	f.want("[]", "outside the allowed CIDRs")

	stored()
	f.elect(serviceOfHost("other.example.com"))
	f.want("[]", "")

	stored()
	f.elect()
	f.want("[]", "")
}

func TestExternalHostMistakes(t *testing.T) {
	selecting := serviceOfHost("db.example.com")
	alias := serviceOfHost("")
	selecting.Spec.Selector = map[string]string{"app": "db"}
	alias.Annotations = map[string]string{"service.cilium.io/global": "true"}
	alias.Spec.Type = corev1.ServiceTypeExternalName
	alias.Spec.ExternalName = "db.example.com"

	for warning, service := range map[string]*corev1.Service{
		"has a selector":                selecting,
		"external-host: db.example.com": alias,
		"without a port":                serviceOfHost("db.example.com:5432"),
		"is an IP":                      serviceOfHost("10.0.8.1"),
		"is not a DNS name":             serviceOfHost(""),
	} {
		f := &hostsFixture{T: t, slices: map[routing.ID]objects.Object{}}
		f.elect(service)
		f.resolve("10.0.8.1")
		f.want("[]", warning)
	}
}
