package gatewaycheck

import (
	"fmt"
	"testing"
)

func object(kind, name, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: gateway.networking.k8s.io/v1, kind: %s, metadata: {name: %s}, spec: {%s}}\n", kind, name, spec)
}

func route(name, parent, rule string) string {
	return object("HTTPRoute", name, "parentRefs: [{"+parent+"}], rules: [{backendRefs: [{name: web, port: 8080}], "+rule+"}]")
}

func foreignPolicy(kind, target, spec string) string {
	return fmt.Sprintf("---\n{apiVersion: gateway.envoyproxy.io/v1alpha1, kind: %s, metadata: {name: p}, "+
		"spec: {targetRefs: [{group: gateway.networking.k8s.io, %s}], %s}}\n", kind, target, spec)
}

func TestGatewayAPI(t *testing.T) {
	edge := object("Gateway", "edge", "gatewayClassName: eg, listeners: [{name: https, port: 443, protocol: HTTPS, "+
		"hostname: a.test, tls: {certificateRefs: [{name: cert}]}}]")
	web := route("web", "name: edge", "")

	for name, test := range map[string]struct{ text, verdicts, want string }{
		"a Gateway of another class": {edge + web, "edge=works web=works", `"class":"eg"`},
		"routes without their Gateway": {
			route("a", "name: edge, namespace: infra, sectionName: https", "") + route("b", "name: set, kind: ListenerSet", "") +
				object("TCPRoute", "c", "parentRefs: [{name: edge, port: 5432}], rules: [{backendRefs: [{name: db, port: 5432}]}]"),
			"a=works b=works c=works", "Parent Gateways that cannot be read",
		},
		"a listener that does not exist": {edge + route("web", "name: edge, sectionName: http", ""), "edge=works web=closed", "NoMatchingParent"},
		"a foreign filter": {
			route("web", "name: edge", "filters: [{type: ExtensionRef, extensionRef: {group: traefik.io, kind: Middleware, name: auth}}]"),
			"web=closed", "Middleware",
		},
		"a backend without a grant": {
			object("HTTPRoute", "web", "parentRefs: [{name: edge}], rules: [{backendRefs: [{name: web, namespace: other, port: 80}]}]"),
			"web=closed", `"name":"shop.httproute.service.web"`,
		},
		"a foreign access control": {web + foreignPolicy("SecurityPolicy", "kind: HTTPRoute, name: web", "jwt: {}"), "web=exposed", "SecurityPolicy shop/p"},
		"one without its target":   {foreignPolicy("SecurityPolicy", "kind: Gateway, name: edge", "jwt: {}"), "p=exposed", "attaches to a Gateway"},
		"a foreign setting":        {web + foreignPolicy("BackendTrafficPolicy", "kind: HTTPRoute, name: web", "retry: {}"), "web=differs", "BackendTrafficPolicy"},
		"a foreign rate limit":     {web + foreignPolicy("BackendTrafficPolicy", "kind: HTTPRoute, name: web", "rateLimit: {}"), "web=exposed", ""},
		"a foreign annotation":     {route("web, annotations: {konghq.com/plugins: login}", "name: edge", ""), "web=exposed", "konghq.com/plugins"},
		"a private class": {
			object("Gateway", "edge", "gatewayClassName: gke-l7-rilb, listeners: [{name: http, port: 80, protocol: HTTP}]"),
			"edge=exposed", "seems to be private",
		},
		"a private class with its remedy": {
			object("Gateway", "edge", "gatewayClassName: internal, listeners: [{name: http, port: 80, protocol: HTTP}], "+
				`infrastructure: {annotations: {service.beta.kubernetes.io/aws-load-balancer-internal: "true"}}`),
			"edge=works", "",
		},
		"a policy for the Gateway's pods": {
			edge + "---\n{apiVersion: security.istio.io/v1, kind: AuthorizationPolicy, metadata: {name: p}, " +
				"spec: {selector: {matchLabels: {gateway.networking.k8s.io/gateway-name: edge}}}}",
			"edge=exposed", "AuthorizationPolicy shop/p",
		},
		"a policy for an imported backend": {
			object("HTTPRoute", "web", "parentRefs: [{name: edge}], rules: [{backendRefs: [{group: multicluster.x-k8s.io, kind: ServiceImport, name: web, port: 81}]}]") +
				foreignPolicy("GCPBackendPolicy", "kind: ServiceImport, name: web", "default: {iap: {enabled: true}}"),
			"web=exposed", "GCPBackendPolicy",
		},
		"an annotation of a backend": {
			web + "---\n{apiVersion: v1, kind: Service, metadata: {name: web, annotations: {konghq.com/plugins: key}}, spec: {ports: [{port: 8080}]}}",
			"web=exposed", "of Service shop/web",
		},
		"a misspelled field": {route("web", "name: edge", "filter: []"), "", "did you mean filters?"},
		"a misspelled kind":  {object("HTTPRute", "web", "parentRefs: [{name: edge}]"), "", "is not supported"},
	} {
		t.Run(name, func(t *testing.T) { expect(t, checkText(t, test.text), test.verdicts, test.want) })
	}
}

func TestCheckingNothingIsNoPass(t *testing.T) {
	if r := checkText(t, "{apiVersion: apps/v1, kind: Deployment, metadata: {name: web}}"); r.Passed(false) {
		t.Errorf("it passes: %s", encoded(r))
	}
}
