package gateway

import (
	"cmp"
	"strings"
	"testing"

	corev1 "k8s.io/api/core/v1"
	networkingv1 "k8s.io/api/networking/v1"

	"causeway/lb/routing"
)

const externalNamesOn = `metadata: {annotations: {causeway.io/external-names: "true"}}, `

func TestExternalNameBackends(t *testing.T) {
	c := newCluster(t, standalone, strings.Replace(gatewayWith(httpListener), "spec:", externalNamesOn+"spec:", 1),
		"Service team/open: spec: {ports: [{port: 80}]}", "Service team/private: spec: {ports: [{port: 80}]}",
		grant("team", "HTTPRoute", "{group: '', kind: Service, name: open}"),
		"Service alias: spec: {type: ExternalName, externalName: api.example.com}",
		routeWith("HTTPRoute", "{backendRefs: [{name: alias, port: 80}]}"))
	backend := func() routing.Backend { return c.route("HTTPRoute r").Rules[0].Backends[0] }
	if b := backend(); b.Invalid == "" {
		t.Errorf("a Gateway has allowed ExternalNames by itself: %s", encoded(b))
	}
	c.apply(strings.Replace(ourClass, "spec:", externalNamesOn+"spec:", 1))
	if backend().External == "" {
		t.Errorf("the class allows ExternalNames, but the backend is %s", encoded(backend()))
	}
	for name, want := range map[string]string{
		"api.example.com.": "api.example.com:80",
		"api.example.com, ports: [{port: 80, targetPort: 8080}]": "api.example.com:8080",
		"web.app.svc": "app/web:http", "open.team.svc.cluster.local": "team/open:80",
		"private.team.svc.cluster.local":  "RefNotPermitted",
		"open.team.svc.clusterset.local":  "RefNotPermitted",
		"alias.app.svc":                   "InvalidKind",
		"web-0.web.app.svc.cluster.local": "BackendNotFound",
		"10-0-0-1.team.pod.cluster.local": "BackendNotFound",
		"'a/b'":                           "BackendNotFound",
	} {
		c.apply("Service alias: spec: {type: ExternalName, externalName: " + name + "}")
		b := backend()
		valid := strings.Contains(want, ":")
		if valid != (b.Invalid == "") || (valid && cmp.Or(b.External, b.ServicePort.String()) != want) {
			t.Errorf("%s gives %s, want %s", name, encoded(b), want)
		}
		if !valid {
			c.expect("HTTPRoute r", "gw:Accepted=True/Accepted gw:ResolvedRefs=False/"+want)
		}
	}
	c.apply("Service alias: spec: {type: ExternalName, externalName: api.example.com}",
		"HTTPRoute r: spec: {parentRefs: [{name: gw}, {group: '', kind: Service, name: web}], "+
			"rules: [{backendRefs: [{name: alias, port: 80}]}]}")
	if backend().Invalid == "" {
		t.Error("a route inside the mesh has an external backend")
	}
}

func TestExternalNameInAnIngress(t *testing.T) {
	w := newIngressWorld(t, Config{})
	alias := ingressService("shop", "alias")
	alias.Spec = corev1.ServiceSpec{Type: corev1.ServiceTypeExternalName, ExternalName: "api.example.com"}
	w.put(alias, ingressOf("web", "a.test Prefix / alias", AnnotationExternalNames+": true"))
	if rule, _ := w.find("http://a.test/"); rule.Backends[0].Invalid == "" {
		t.Error("an Ingress has allowed ExternalNames by itself")
	}
	w.put(&networkingv1.IngressClass{
		Name: ClassName, Annotations: map[string]string{AnnotationExternalNames: "true"},
		Spec: networkingv1.IngressClassSpec{Controller: IngressControllerName},
	})
	if rule, _ := w.find("http://a.test/"); rule.Backends[0].External != "api.example.com:80" {
		t.Errorf("the backend is %s", encoded(rule.Backends[0]))
	}
}

func TestSessionTypesAndLifetimes(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener))
	for spec, want := range map[string]string{
		"type: Header, header: {name: s}":        `{"cookie":"s","path":"/","inHeader":true}`,
		"cookie: {name: s}, absoluteTimeout: 2s": `{"cookie":"s","path":"/","lifetime":2000000000}`,
		"cookie: {name: s}, absoluteTimeout: 0s": "null",
	} {
		c.apply(routeWith("HTTPRoute", "{sessionPersistence: {"+spec+"}}"))
		if got := encoded(c.route("HTTPRoute r").Rules[0].Session); got != want {
			t.Errorf("%s gives %s, want %s", spec, got, want)
		}
	}
}
