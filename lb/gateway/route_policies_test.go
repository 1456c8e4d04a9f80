package gateway

import (
	"regexp"
	"strings"
	"testing"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb/routing"
)

func fieldsOfRules(t *testing.T, rules string) []gatewayv1.HTTPRouteRule {
	return manifest(t, routeWith("HTTPRoute", rules)).(*gatewayv1.HTTPRoute).Spec.Rules
}

func externalAuthFilter(fields string) string {
	return "filters: [{type: ExternalAuth, externalAuth: {" + fields + "}}]"
}

var askWeb = externalAuthFilter("protocol: HTTP, backendRef: {name: web, port: 80}")

func TestExternalAuthFilter(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), "Service team/auth: spec: {ports: [{port: 80}]}")
	apply := func(fields string) { c.apply(routeWith("HTTPRoute", "{"+externalAuthFilter(fields)+", "+webRef+"}")) }
	all := encoded([]routing.NameMatch{{Type: routing.StringPrefix}})
	const cookies = "admittedHeaders: [{type: exact, value: set-cookie}], "
	for fields, want := range map[string]string{
		"protocol: HTTP, http: {}": cookies + "backend: {" + webRow + "}, backendHeaders: " + all,
		"protocol: HTTP, http: {path: /check/, allowedHeaders: [Cookie], allowedResponseHeaders: [X-User]}, forwardBody: {maxSize: 9}": cookies + "backend: {" +
			webRow + "}, pathPrefix: /check, requestHeaders: [{type: exact, value: cookie}], backendHeaders: [{type: exact, value: x-user}], maxBody: 9",
		"protocol: GRPC, grpc: {}": "backend: {" + webRow + ", http2: true}, grpc: true",
	} {
		apply(fields + ", backendRef: {name: web, port: 80}")
		c.expect("HTTPRoute r", "gw:Accepted=True/Accepted gw:ResolvedRefs=True/ResolvedRefs")
		expectYAML(t, c.route("HTTPRoute r").Rules[0].Filters, "[{externalAuth: {"+want+"}}]")
	}
	for fields, reason := range map[string]string{
		"{name: nope, port: 80}": "BackendNotFound", "{name: auth, namespace: team, port: 80}": "RefNotPermitted",
		"{name: web, port: 443}": "UnsupportedProtocol", "{name: web, port: 80, kind: Pod}": "InvalidKind",
	} {
		apply("protocol: HTTP, backendRef: " + fields)
		c.expect("HTTPRoute r", "gw:Accepted=True/Accepted gw:ResolvedRefs=False/"+reason)
		c.expectRules("HTTPRoute r", "500 guards=true")
	}
	apply("protocol: HTTP, backendRef: {name: web, port: 80}, http: {path: /a/../b}")
	c.expectRules("HTTPRoute r", "500 guards=true")

	c.apply(policyWith("tls", "https", "hostname: a.com, "+trustSystem))
	c.apply(routeWith("HTTPRoute", "{"+externalAuthFilter("protocol: GRPC, backendRef: {name: web, port: 443}")+"}"))
	expectYAML(t, c.route("HTTPRoute r").Rules[0].Filters[0].ExternalAuth.Backend.TLS, "{hostname: a.com}")
	c.expect("BackendTLSPolicy tls", "gw:Accepted=True/Accepted")
}

func TestPolicyAsFilter(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", "{"+extensionRef("p")+", "+webRef+"}, "+toWeb),
		routeWith("GRPCRoute", "{backendRefs: [{name: web, port: 80, "+extensionRef("p")+"}]}"))
	c.expect("HTTPRoute r", "gw:Accepted=True/Accepted gw:ResolvedRefs=False/PolicyNotFound")
	c.expectRules("HTTPRoute r", "500 guards=true", "")
	c.expectRules("GRPCRoute r", "500 guards=true")

	c.apply(routePolicyOn("p", "", needsUsers))
	c.expectRules("HTTPRoute r", "503 guards=true", "")
	c.expect("HTTPRoute r", "gw:ResolvedRefs=True/ResolvedRefs gw:"+isClosed)
	c.expect("RoutePolicy p", "gw:Accepted=False/Invalid gw:"+isClosed)

	c.apply("Secret users: " + usersFields)
	c.expectRules("HTTPRoute r", "basicAuth", "")
	c.expect("RoutePolicy p", "Accepted=True/Accepted gw:Accepted=True/Accepted")
	if got := filterNames(c.route("GRPCRoute r").Rules[0].Backends[0].Filters); got != "basicAuth" {
		t.Errorf("the backend has the filters %q", got)
	}
	c.apply(routePolicyOn("p", "HTTPRoute r", "rateLimits: [{requests: 1}]"))
	c.expectRules("HTTPRoute r", "rateLimit", "rateLimit")
}

func TestDroppedRuleWithAccessControlStaysClosed(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener))
	for match, closed := range map[string]string{
		"path: {type: RegularExpression, value: '/admin/(?!x).*'}": "/admin/users",
		"path: {type: RegularExpression, value: '^/admins?(?!x)'}": "/admin",
		"path: {type: RegularExpression, value: '/a(?!x)|/b'}":     "/b",
		"path: {value: /admin//x}":                                 "/admin/x",
		"path: {value: admin}":                                     "/admin",
	} {
		c.apply(routeWith("HTTPRoute", toWeb+", {matches: [{"+match+"}], "+askWeb+"}"))
		c.expectRules("HTTPRoute r", "", "500 guards=true")
		if m := c.route("HTTPRoute r").Rules[1].Matches[0]; m.PathType != routing.Regex || !regexp.MustCompile("^"+m.Path+"$").MatchString(closed) {
			t.Errorf("%s closes %s, which lacks %s", match, encoded(m), closed)
		}
	}
	c.apply(routeWith("HTTPRoute", "{matches: [{path: {value: /admin}, method: get}], "+askWeb+"}, "+toWeb))
	expectYAML(t, c.route("HTTPRoute r").Rules[0].Matches, "[{path: /admin, pathType: prefix}]")
	c.apply(routeWith("GRPCRoute", "{matches: [{method: {service: a.B, method: 'C d'}}]}"), routePolicyOn("p", "GRPCRoute r", allowOffice))
	c.expectRules("GRPCRoute r", "500 guards=true")
}

// Without a row, a Service is served at L4.
func TestRejectedMeshRouteClosesItsService(t *testing.T) {
	c := newCluster(t, standalone)
	guarded := "{" + askWeb + ", " + webRef + "}"
	restricted := func(want string) {
		t.Helper()
		var ports []string
		for _, name := range []string{"HTTPRoute r", "HTTPRoute app/r/closed"} {
			for _, p := range c.route(name).Parents {
				if row := c.route(name); row.Restricts() {
					ports = append(ports, p.Service.Port)
				}
			}
		}
		if got := strings.Join(ports, " "); got != want {
			t.Errorf("the ports %q are restricted, want %q", got, want)
		}
	}
	for route, ports := range map[string]string{
		routeOnWeb("r", "port: 80", "{matches: [{method: get}], "+askWeb+"}"):                               "http",
		routeOnWeb("r", "port: 80", "{timeouts: {request: x}, "+askWeb+"}"):                                 "http",
		strings.Replace(routeOnWeb("r", "port: 80", guarded), "rules:", "hostnames: [10.0.0.1], rules:", 1): "http",
		routeOnWeb("r", "port: 8080", guarded):                                                              "http 81 h2",
	} {
		c.apply(route)
		restricted(ports)
		c.expect("HTTPRoute r", "web:"+isClosed)
	}
	large := manifest(t, routeOnWeb("r", "port: 80", "{matches: [{path: {value: /a}}], "+askWeb+"}")).(*gatewayv1.HTTPRoute)
	*large.Spec.Rules[0].Matches[0].Path.Value += strings.Repeat("a", routing.MaxRow)
	c.update(large)
	c.settle()
	restricted("http")
	c.apply(routeOnWeb("r", "port: 8080", toWeb))
	restricted("")
	c.apply(routeOnWeb("team/r", "port: 8080", externalAuthRule("app")))
	if len(c.rows) > 0 {
		t.Error("a route of another namespace has closed the Service")
	}
}

func externalAuthRule(namespace string) string {
	return "{" + externalAuthFilter("protocol: HTTP, backendRef: {name: web, port: 80, namespace: "+namespace+"}") + "}"
}

func TestConsumerRouteCannotAvoidAccessControls(t *testing.T) {
	const toApp = "{backendRefs: [{name: web, namespace: app, port: 80}]}"
	c := newCluster(t, standalone, routeOnWeb("team/r", "port: 80", toApp), routeOnWeb("team/other", "port: 81", toApp),
		routeOnWeb("r", "port: 80", toWeb))
	c.expect("HTTPRoute team/r", "web:Accepted=True/Accepted")
	c.apply(routePolicyOn("p", "HTTPRoute r", allowOffice))
	c.expect("HTTPRoute team/r", "web:Accepted=False/NotAllowedByListeners")
	c.expectRules("HTTPRoute team/r")
	c.expect("HTTPRoute team/other", "web:Accepted=True/Accepted web:ResolvedRefs=False/RefNotPermitted")
	c.remove("RoutePolicy p")
	c.expect("HTTPRoute team/r", "web:Accepted=True/Accepted")

	// Unlike its backends, its authorizer always needs a ReferenceGrant.
	c.apply(routeOnWeb("team/r", "port: 80", externalAuthRule("app")))
	c.expect("HTTPRoute team/r", "web:ResolvedRefs=False/RefNotPermitted")
}
