package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"

	"causeway/identity"
	"causeway/internal/version"
	"causeway/lb"
	"causeway/lb/routing"
)

func TestBypass(t *testing.T) {
	nodePort := corev1.ServiceSpec{Ports: []corev1.ServicePort{{NodePort: 30080}}}
	for _, c := range []struct {
		chained bool
		spec    corev1.ServiceSpec
		want    string
	}{
		{false, nodePort, ""},
		{false, corev1.ServiceSpec{ClusterIP: corev1.ClusterIPNone}, "directly"},
		{true, corev1.ServiceSpec{}, "agent is ready"},
		{true, nodePort, "node ports at any time"},
	} {
		got := Bypass(Config{Chained: c.chained}, &corev1.Service{Spec: c.spec})
		if !strings.HasSuffix(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("got %q, want it to end with %q", got, c.want)
		}
	}
}

const (
	isEnforced  = ConditionEnforced + "=True/Enforced"
	notEnforced = ConditionEnforced + "=False/" + ReasonBypass
)

func (c *cluster) access(name lb.Name) lb.Access {
	var all []*routing.Route
	for _, row := range c.rows {
		if row.Route != nil {
			all = append(all, row.Route)
		}
	}
	return routing.AccessOf(name, slices.Values(all))
}

func TestServicePolicyPrecedesItsServiceAndCoversTheImport(t *testing.T) {
	c := newCluster(t, standalone, routePolicyOn("p", "Service pay", allowOffice))
	pay := lb.Name{Namespace: "app", Name: "pay"}
	expect := func(name lb.Name, want string) {
		t.Helper()
		access := c.access(name)
		if got := fmt.Sprintf("{%v %v %v}", access.Ports, access.Guarded, access.Seen); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
	expect(pay, "{map[] true []}")
	c.apply("ServiceImport pay: spec: {type: ClusterSetIP, ports: [{name: http, port: 80}]}")
	c.expect("RoutePolicy p", "Accepted=True/Accepted "+isEnforced)
	expect(lb.DerivedName(pay), "{map[http:sourceRanges] true [http]}")
	c.apply("Service pay: spec: {ports: [{name: web, port: 81}]}")
	expect(pay, "{map[web:sourceRanges] true [web]}")
	expect(lb.DerivedName(pay), "{map[http:sourceRanges] true [http]}")
	c.apply(routePolicyOn("p", "Service pay", "hsts: {}"))
	expect(pay, "{map[] false []}")
}

func TestEmptyProxyNameIsABypass(t *testing.T) {
	c := newCluster(t, standalone, "Service pay: metadata: {labels: {"+LabelServiceProxy+": ''}}, spec: {ports: [{port: 80}]}",
		routePolicyOn("p", "Service pay", "rateLimits: [{requests: 1}]"))
	c.expect("RoutePolicy p", notEnforced)
}

func TestEnforcedFollowsTheNodes(t *testing.T) {
	c := newCluster(t, standalone, routePolicyOn("p", "Service web http", allowOffice))
	set := func(want string, open ...identity.Bypass) {
		t.Helper()
		c.translator.SetBypasses("node7", open)
		c.settle()
		c.expect("RoutePolicy p", want)
		if text := encoded(c.conditions("RoutePolicy p")); strings.Contains(text, "node7") != (want == notEnforced) {
			t.Errorf("with %v: got %s", open, text)
		}
	}
	set(notEnforced, identity.BypassSidecars)
	set(notEnforced, identity.Node{}.AllBypasses()...)
	set(isEnforced, identity.Node{Release: version.Previous}.AllBypasses()...)
	set(notEnforced, identity.BypassUnsupported)
	set(isEnforced)
}

func TestEnforcedNamesWaysPastAMeshRoute(t *testing.T) {
	const spec = "spec: {parentRefs: [{group: '', kind: Service, namespace: app, name: web, port: %d}], rules: [%s]}"
	c := newCluster(t, standalone, "HTTPRoute r: "+fmt.Sprintf(spec, 80, toWeb), routePolicyOn("p", "HTTPRoute r", allowOffice))
	c.expect("RoutePolicy p", "Accepted=True/Accepted "+ConditionEnforced+"=")
	c.apply("HTTPRoute other: " + fmt.Sprintf(spec, 81, toWeb))
	c.expect("RoutePolicy p", notEnforced)
	c.remove("HTTPRoute other")
	c.expect("RoutePolicy p", ConditionEnforced+"=")

	c.remove("HTTPRoute r")
	c.apply("HTTPRoute team/r: "+fmt.Sprintf(spec, 80, "{}"), routePolicyOn("team/p", "HTTPRoute r", allowOffice))
	c.expect("RoutePolicy team/p", notEnforced)
	if access := c.access(lb.Name{Namespace: "app", Name: "web"}); access.Guarded {
		t.Errorf("another namespace can close the Service's new ports: %+v", access)
	}
}
