package gateway

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

const (
	allowOffice = "sourceRanges: {allow: [10.0.0.0/8]}"
	needsUsers  = "basicAuth: {secretRef: {name: users}}"
	// usersFields is a Secret with the user alice.
	usersFields = "stringData: {.htpasswd: 'alice:{SHA}5en6G6MezRroT3XKqkdPOmY/BfQ='}"
	twoRules    = "{name: admin, matches: [{path: {value: /admin}}], " + webRef + "}, " + toWeb
	isClosed    = routepolicy.ConditionClosed + "=True/" + reasonClosed
	notClosed   = routepolicy.ConditionClosed + "="
)

// routePolicyOn returns a policy for the target "KIND NAME [SECTION]", or for none.
func routePolicyOn(name, target, fields string) string {
	refs := ""
	if f := append(strings.Fields(target), ""); len(f) > 1 {
		refs = fmt.Sprintf("{kind: %s, name: %s, sectionName: '%s'}", f[0], f[1], f[2])
	}
	return fmt.Sprintf("RoutePolicy %s: spec: {targetRefs: [%s], %s}", name, refs, fields)
}

func extensionRef(name string) string {
	return "filters: [{type: ExtensionRef, extensionRef: {group: causeway.io, kind: RoutePolicy, name: " + name + "}}]"
}

func routeOnWeb(name, section, rules string) string {
	return "HTTPRoute " + name + ": spec: {parentRefs: [{group: '', kind: Service, name: web, namespace: app, " + section +
		"}], rules: [" + rules + "]}"
}

// filterNames returns the filters' types, such as "sources basicAuth".
func filterNames(filters []routing.Filter) string {
	var names []string
	for _, f := range filters {
		var fields map[string]any
		_ = json.Unmarshal([]byte(encoded(f)), &fields)
		names = slices.AppendSeq(names, maps.Keys(fields))
	}
	return strings.Join(names, " ")
}

// expectRules compares each rule's filters, or the status of a closed one.
func (c *cluster) expectRules(name string, want ...string) {
	c.t.Helper()
	var got []string
	for _, rule := range c.route(name).Rules {
		got = append(got, filterNames(rule.Filters))
		if rule.Closed != nil {
			got[len(got)-1] = fmt.Sprint(rule.Closed.Status, " guards=", rule.Closed.Guards)
		}
	}
	if !slices.Equal(got, want) {
		c.t.Errorf("%s has the rules %q, want %q", name, got, want)
	}
}

func (c *cluster) expectListeners(name, want string) {
	c.t.Helper()
	var got []string
	for _, l := range valueOr(c.row(routing.ListenerLists, name).Listeners, routing.Listeners{}).Listeners {
		got = append(got, l.Name+"="+filterNames(l.Filters))
	}
	if text := strings.Join(got, ", "); text != want {
		c.t.Errorf("%s has the listeners %q, want %q", name, text, want)
	}
}

func TestRoutePolicyFields(t *testing.T) {
	const web = "{" + webRow + "}"
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", toWeb), "Secret users: "+usersFields,
		"ConfigMap pages: data: {404.html: gone}", "Namespace team: metadata: {}",
		"ServiceImport web: spec: {type: ClusterSetIP, ports: [{port: 80}]}")
	for fields, want := range map[string]string{
		"sourceRanges: {allow: [10.1.2.3/8, '::2'], deny: [10.0.0.1]}": "sources: {allow: [10.0.0.0/8, '::2/128'], deny: [10.0.0.1/32]}",
		"rateLimits: [{requests: 5}]": `rateLimit: {requests: 5, per: 1000000000, burst: 4, status: 429,
			bucket: RoutePolicy app/p 0 at HTTPRoute app/r}`,
		"rateLimits: [{requests: 5, per: 1m, burst: 1, by: Header, header: X-Key, status: 503}]": `rateLimit: {requests: 5,
			per: 60000000000, burst: 0, status: 503, header: x-key, bucket: RoutePolicy app/p 0 at HTTPRoute app/r}`,
		"connectionLimit: {requests: 2}":                            "connectionLimit: {requests: 2, status: 429, bucket: RoutePolicy app/p at HTTPRoute app/r}",
		"basicAuth: {secretRef: {name: users}, userHeader: X-User}": "basicAuth: {users: {kind: Secret, namespace: app, name: users/.htpasswd}, realm: Restricted, userHeader: x-user}",
		"jwt: {providers: [{issuer: i, audiences: ['*'], jwks: {url: 'https://a.example.com/k'}, claimToHeaders: [{claim: sub, header: X-Sub}]}]}": `jwt: {
			providers: [{issuer: i, expires: true, url: 'https://a.example.com/k', claimHeaders: {x-sub: sub},
				policy: {kind: RoutePolicy, namespace: app, name: p}}]}`,
		"forwardAuth: {url: 'http://web/a', signInURL: '/in?rd=$request_uri'}": "auth: {relayRedirects: true, url: 'http://web/a', signIn: '/in?rd=$request_uri', backend: " + web + "}",
		"forwardAuth: {url: 'http://web.app.svc.cluster.local./a'}":            "auth: {relayRedirects: true, url: 'http://web.app.svc.cluster.local./a', backend: " + web + "}",
		"forwardAuth: {url: 'http://web.team./a'}":                             "auth: {relayRedirects: true, url: 'http://web.team./a'}",
		"forwardAuth: {url: 'https://web.app/a'}": `auth: {relayRedirects: true, url: 'https://web.app/a', backend: {service: {namespace: app, name: web},
			port: https, weight: 1, tls: {hostname: web.app}}}`,
		"externalAuth: {protocol: GRPC, backendRef: {name: web, port: 80}, grpc: {context: {a: b}}, timeout: 1s, failureStatus: 503}": `
			externalAuth: {grpc: true, backend: {` + webRow + ", http2: true}, context: {a: b}, timeout: 1000000000, failureStatus: 503}",
		"directResponse: {status: 503, body: soon}": "respond: {status: 503, body: soon}",
		"maxBodySize: 2Ki":                          "transfer: {maxBody: 2048}",
		"minTransferRate: {bytesPerSecond: 100}":    "transfer: {minRate: 100, grace: 10000000000}",
		"errorPages: [{statuses: [404], bodyFrom: {name: pages, key: 404.html}}]": `errorPages: {pages: [{statuses: [404], body: gone,
			contentType: text/html; charset=utf-8}]}`,
		"hsts: {preload: true}":         "hsts: {value: max-age=31536000; preload}",
		"requestID: {}":                 "requestID: {header: x-request-id}",
		"compression: {}":               "compression: {encodings: [zstd, gzip], minSize: 1024}",
		"compression: {disabled: true}": "compression: {}",
	} {
		t.Run(fields, func(t *testing.T) {
			c.t = t
			c.apply(routePolicyOn("p", "HTTPRoute r", fields))
			c.expect("RoutePolicy p", "Accepted=True/Accepted r:Accepted=True/Accepted r:ResolvedRefs=True/ResolvedRefs PartiallyInvalid=")
			expectYAML(t, c.route("HTTPRoute r").Rules[0].Filters, "[{"+strings.Join(strings.Fields(want), " ")+"}]")
		})
	}
}

func TestFaultyAccessControlClosesItsTargets(t *testing.T) {
	const invalid, denied = "Invalid ResolvedRefs=True/ResolvedRefs", "RefNotPermitted ResolvedRefs=False/RefNotPermitted"
	provider := func(fields string) string { return "jwt: {providers: [{issuer: i, audiences: [a], " + fields + "}]}" }
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", twoRules), caConfigMap(t, "team/ca"),
		"Secret team/users: "+usersFields, "Service team/auth: spec: {ports: [{port: 80}]}", "Namespace team: metadata: {}",
		"Secret plain: stringData: {auth: 'alice:secret'}", strings.Replace(caConfigMap(t, "revoked"), "data: {", "data: {ca.crl: junk, ", 1))
	for fields, want := range map[string]string{
		"basicauth: {}":                                              invalid,
		"basicAuth: yes":                                             invalid,
		"sourceRanges: {allowed: [10.0.0.0/8]}":                      invalid,
		"sourceRanges: {allow: [], deny: [10.0.0.1]}":                invalid,
		"sourceRanges: {}":                                           invalid,
		"sourceRanges: {deny: [10.0.0.0/33]}":                        invalid,
		"rateLimits: [{requests: 0}]":                                invalid,
		"rateLimits: [{requests: 1, per: 0s}]":                       invalid,
		"rateLimits: [{requests: 1, status: 200}]":                   invalid,
		"rateLimits: [{requests: 1, header: X-Key}]":                 invalid,
		"connectionLimit: {}":                                        invalid,
		"clientCertificate: {}":                                      invalid,
		"jwt: {}":                                                    invalid,
		provider("jwks: {}"):                                         invalid,
		provider("jwks: {inline: '{}'}"):                             invalid,
		"jwt: {providers: [{issuer: i, jwks: {url: 'http://web'}}]}": invalid,
		"jwt: {providers: [{issuer: i, jwks: {url: 'http://web'}, audiences: []}]}": invalid,
		provider("jwks: {url: 'http://web'}, audience: a"):                          invalid,
		"forwardAuth: {url: 'http://$host/'}":                                       invalid,
		"forwardAuth: {url: 'http://web/$nope'}":                                    invalid,
		"forwardAuth: {url: 'http://10.96.0.5/'}":                                   invalid,
		"forwardAuth: {url: 'http://[fd00::5]/'}":                                   invalid,
		"forwardAuth: {url: 'http://0xa.5/'}":                                       invalid,
		"forwardAuth: {url: 'http://a.auth.team.svc/'}":                             invalid,
		"externalAuth: {backendRef: {name: web, port: 80}}":                         invalid,
		"directResponse: {status: 204, body: a}":                                    invalid,
		needsUsers:                                                                  "Invalid ResolvedRefs=False/InvalidRef",
		"basicAuth: {secretRef: {name: plain}}":                                     "Invalid ResolvedRefs=False/InvalidRef",
		"directResponse: {status: 200, bodyFrom: {name: a}}":                        "Invalid ResolvedRefs=False/InvalidRef",
		"forwardAuth: {url: 'http://nope.app/'}":                                    "Invalid ResolvedRefs=False/BackendNotFound",
		"forwardAuth: {url: 'http://auth.team/'}":                                   denied,
		provider("jwks: {url: 'http://AUTH.team.svc.a.org/'}"):                      denied,

		"clientCertificate: {caCertificateRefs: [{name: revoked}]}":                           "Invalid ResolvedRefs=False/InvalidRef",
		"clientCertificate: {caCertificateRefs: [{name: ca, namespace: team}]}":               denied,
		"basicAuth: {secretRef: {name: users, namespace: team}}":                              denied,
		provider("jwks: {configMapRef: {name: keys, namespace: team}}"):                       denied,
		"externalAuth: {protocol: HTTP, backendRef: {name: auth, namespace: team, port: 80}}": denied,
	} {
		t.Run(fields, func(t *testing.T) {
			c.t = t
			c.apply(routePolicyOn("p", "HTTPRoute r admin", fields))
			c.expect("RoutePolicy p", isClosed+" r:"+isClosed+" Accepted=False/"+want)
			c.expect("HTTPRoute r", "gw:Accepted=True/Accepted gw:"+isClosed)
			c.expectRules("HTTPRoute r", "503 guards=true", "")
		})
	}
	c.t = t
	c.apply(routePolicyOn("p", "HTTPRoute r admin", "basicAuth: {secretRef: {name: users, namespace: team}}"),
		grant("team", "HTTPRoute", "{group: '', kind: Secret}"))
	c.expectRules("HTTPRoute r", "503 guards=true", "")
	c.apply(strings.Replace(grant("team", "RoutePolicy", "{group: '', kind: Secret}"), "gateway.networking.k8s.io", "causeway.io", 1))
	c.expectRules("HTTPRoute r", "basicAuth", "")
	c.expect("RoutePolicy p", "Accepted=True/Accepted "+notClosed)
	c.expect("HTTPRoute r", "gw:"+notClosed)
}

func TestFaultyTargetRefsClose(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", twoRules))
	for _, refs := range []string{
		"targetRefs: [{kind: HTTPRoute, name: r, sectionName: renamed}]",
		"targetRefs: [{kind: HTTPRoute, name: r, section: admin}]",
		"targetRefs: [{kind: HTTPRoute, name: r, group: ''}]",
		"targetRefs: [7, {kind: HTTPRoute, name: r}]",
		"targetRefs: {kind: HTTPRoute, name: r}",
		"targetRef: {kind: HTTPRoute, name: r}",
	} {
		t.Run(refs, func(t *testing.T) {
			c.t = t
			c.apply("RoutePolicy p: spec: {" + allowOffice + ", " + refs + "}")
			c.expectRules("HTTPRoute r", "503 guards=true", "503 guards=true")
			c.expect("RoutePolicy p", isClosed)
		})
	}
	c.t = t
	c.apply(routePolicyOn("p", "HTTPRoute r renamed", "hsts: {}"), routePolicyOn("q", "HTTPRoute nope", allowOffice))
	c.expectRules("HTTPRoute r", "", "")
	c.expect("RoutePolicy p", "r:Accepted=False/TargetNotFound "+notClosed)
	c.expect("RoutePolicy q", "Accepted=False/TargetNotFound nope:Accepted=False/TargetNotFound "+notClosed)
}

func TestInvalidSettingOnlyWarns(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", toWeb))
	for _, setting := range []string{
		"hsts: {maxage: 1h}", "hsts: 1", "compression: {encodings: [br]}",
		"requestID: {header: Host}", "errorPages: [{statuses: [200]}]", "errorPages: [{statuses: [404], bodyFrom: {name: nope}}]",
	} {
		c.apply(routePolicyOn("p", "HTTPRoute r", allowOffice+", "+setting))
		c.expectRules("HTTPRoute r", "sources")
		c.expect("RoutePolicy p", "Accepted=True/Accepted PartiallyInvalid=True/Invalid "+notClosed)
		c.apply(routePolicyOn("p", "HTTPRoute r", setting))
		c.expectRules("HTTPRoute r", "")
		c.expect("RoutePolicy p", "Accepted=False/Invalid "+notClosed)
	}
}

func TestInvalidSettingThatProtectsCloses(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", toWeb))
	for _, setting := range []string{
		"maxBodySize: 1e99", "maxBodySize: 0", "maxBodySize: 10mb", "minTransferRate: {}", "compression: {disabled: 'true'}",
		"errorPages: [{statuses: [500], includeBackends: true, bodyFrom: {name: nope}}]",
		"errorPages: [{statuses: [5xx], includeBackends: true}]",
	} {
		c.apply(routePolicyOn("p", "HTTPRoute r", setting))
		c.expectRules("HTTPRoute r", "503 guards=true")
		c.expect("RoutePolicy p", "Accepted=False/Invalid "+isClosed)
	}
}

func TestAccessControlsAccumulate(t *testing.T) {
	const own = `filters: [{type: RequestHeaderModifier, requestHeaderModifier: {remove: [a]}}, {type: CORS, cors: {}},
		{type: ExternalAuth, externalAuth: {protocol: HTTP, backendRef: {name: web, port: 80}}}]`
	c := newCluster(t, standalone, gatewayWith(httpListener), "Secret users: "+usersFields,
		routeWith("HTTPRoute", "{name: admin, "+own+"}, "+toWeb),
		routePolicyOn("a", "HTTPRoute r admin", "directResponse: {status: 200}, "+needsUsers),
		routePolicyOn("b", "HTTPRoute r", "rateLimits: [{requests: 1}]"), routePolicyOn("c", "HTTPRoute r admin", allowOffice))
	c.expectRules("HTTPRoute r", "sources rateLimit cors basicAuth requestHeaders externalAuth respond", "rateLimit")
	c.remove("RoutePolicy a", "RoutePolicy b", "RoutePolicy c")
	c.expectRules("HTTPRoute r", "requestHeaders cors externalAuth", "")
}

func TestSettingsHaveOneWinner(t *testing.T) {
	maxAge := func(seconds int) string { return fmt.Sprintf("hsts: {maxAge: %ds}", seconds) }
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", twoRules),
		routePolicyOn("edge", "Gateway gw", maxAge(1)), routePolicyOn("old", "HTTPRoute r", maxAge(2)),
		routePolicyOn("new", "HTTPRoute r", maxAge(3)), routePolicyOn("mixed", "HTTPRoute r", maxAge(4)+", requestID: {}"),
		routePolicyOn("rule", "HTTPRoute r admin", maxAge(5)))
	for i, seconds := range []int{5, 2} {
		got := slices.DeleteFunc(slices.Clone(c.route("HTTPRoute r").Rules[i].Filters), func(f routing.Filter) bool { return f.HSTS == nil })
		expectYAML(t, got, fmt.Sprintf("[{hsts: {value: max-age=%d}}]", seconds))
	}
	c.expect("RoutePolicy edge", "gw:Accepted=True/Accepted gw:Overridden=True/Overridden")
	c.expect("RoutePolicy old", "r:Accepted=True/Accepted r:Overridden=True/Overridden r:Conflicted=")
	c.expect("RoutePolicy new", "r:Accepted=False/Conflicted")
	c.expect("RoutePolicy mixed", "r:Accepted=True/Accepted r:Conflicted=True/Conflicted")
	c.expect("RoutePolicy rule", "r:Accepted=True/Accepted r:Overridden=")
	c.remove("HTTPRoute r")
	c.expect("RoutePolicy edge", "gw:Overridden=")
}

func TestListenerPolicies(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(allListeners, "allowedListeners: {namespaces: {from: All}}"),
		setWith("team/s", "{name: more, port: 81, protocol: HTTP}"), "Secret users: "+usersFields,
		routePolicyOn("p", "Gateway gw http", needsUsers), routePolicyOn("team/q", "ListenerSet s", "rateLimits: [{requests: 1}]"))
	c.expectListeners("Gateway gw", "http=basicAuth, tls=, tcp=, udp=")
	c.expectListeners("ListenerSet team/s", "more=rateLimit")
	c.expect("Gateway gw", notClosed)

	c.apply(routePolicyOn("p", "Gateway gw", allowOffice+", hsts: {}"))
	c.expectListeners("Gateway gw", "http=hsts sources, tls=sources, tcp=sources")
	c.expectListeners("ListenerSet team/s", "more=hsts sources rateLimit")
	c.expect("Gateway gw", isClosed+" udp:"+isClosed+" tcp:"+notClosed)
	c.expect("RoutePolicy p", "Accepted=True/Accepted "+isClosed)

	c.apply(routePolicyOn("p", "Gateway gw", needsUsers))
	c.expectListeners("Gateway gw", "http=basicAuth, tls=respond, tcp=respond")
	for _, change := range []func(){
		func() { c.remove("Secret users") }, func() { c.apply(routePolicyOn("p", "Gateway gw more", allowOffice)) },
	} {
		change()
		c.expectListeners("Gateway gw", "http=respond, tls=respond, tcp=respond")
		c.expectListeners("ListenerSet team/s", "more=respond")
		c.expect("ListenerSet team/s", isClosed+" more:"+isClosed)
	}
}

func TestServicePolicies(t *testing.T) {
	c := newCluster(t, standalone, routePolicyOn("p", "Service web http", allowOffice), routePolicyOn("q", "Service web", "hsts: {}"))
	expect := func(want string) {
		t.Helper()
		var got []string
		for _, port := range []string{"http", "81", "https", "dns"} {
			got = append(got, filterNames(c.route("Service app/web/"+port).Filters))
		}
		if text := strings.Join(got, ","); text != want {
			t.Errorf("the ports have the filters %q, want %q", text, want)
		}
	}
	expect("hsts sources,hsts,,")
	c.expect("RoutePolicy p", "web:Accepted=True/Accepted "+notClosed+" "+isEnforced)
	c.apply("ServiceImport web: spec: {type: ClusterSetIP, ports: [{name: http, port: 80}]}")
	if parents := c.route("Service app/web/http").Parents; len(parents) != 2 {
		t.Errorf("the ServiceImport is not covered: %s", encoded(parents))
	}
	c.apply(routePolicyOn("p", "Service web", allowOffice))
	expect("hsts sources,hsts sources,sources,sources")
	c.expect("RoutePolicy p", "web:Accepted=True/Accepted "+isClosed)
	c.events = nil
	c.apply(routePolicyOn("p", "Service web nope", allowOffice))
	expect("respond,respond,respond,respond")
	if len(c.events) == 0 || idOf(c.events[0].Object) != named("Service web") {
		t.Errorf("the Service has no Event: %v", c.events)
	}
	c.apply("Service web: spec: {clusterIP: None, ports: [{name: nope, port: 80}]}")
	c.expect("RoutePolicy p", ConditionEnforced+"=False/"+ReasonBypass)
	c.remove("RoutePolicy p", "RoutePolicy q")
	if len(c.rows) > 0 {
		t.Errorf("rows remain: %s", encoded(slices.Collect(maps.Values(c.rows))))
	}
}

func TestIngressPolicies(t *testing.T) {
	const challenge = "http://a.com/.well-known/acme-challenge/x"
	policy := func(target, fields string) Object {
		return manifest(t, routePolicyOn("shop/p", "Ingress "+target, fields))
	}
	w := newIngressWorld(t, Config{})
	w.put(ingressOf("open", "a.com Prefix / a"), policy("admin", allowOffice), ingressOf("admin", "a.com Prefix /admin b",
		"a.com Prefix /.well-known/acme-challenge c", "a.com ImplementationSpecific /old/(?=x) b"))
	for url, want := range map[string]string{"http://a.com/admin": "sources", challenge: "", "http://a.com/": ""} {
		if rule, _ := w.find(url); filterNames(rule.Filters) != want {
			t.Errorf("%s has the filters %q, want %q", url, filterNames(rule.Filters), want)
		}
	}
	w.expect("http://a.com/old/x", "503")
	w.put(policy("admin", needsUsers))
	w.expectEvent("Secret shop/users does not exist")
	w.expect("http://a.com/admin", "503", challenge, "c", "http://a.com/", "a")

	w.put(policy("canary", allowOffice), ingressOf("canary", "a.com Prefix / b", ingressNginx+"canary: true", ingressNginx+"canary-weight: 100"))
	w.expectEvent("a canary gets no requests")
	if _, how := w.find("http://a.com/"); how.Canary != nil {
		t.Error("the canary's backend is reached without its policy")
	}
}

func TestLargePolicies(t *testing.T) {
	rules := strings.TrimSuffix(strings.Repeat(toWeb+",", 16), ",")
	page := "body: " + strings.Repeat("x", routing.MaxPage)
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", rules),
		routePolicyOn("p", "HTTPRoute r", allowOffice+", errorPages: [{statuses: [404], "+page+"}]"))
	c.expectRules("HTTPRoute r", slices.Repeat([]string{"sources"}, 16)...)
	c.expect("RoutePolicy p", "Accepted=True/Accepted PartiallyInvalid=True/Invalid")

	c.apply(routePolicyOn("p", "HTTPRoute r", "maxBodySize: 1Ki, errorPages: [{statuses: [404], "+page+"}]"))
	c.expectRules("HTTPRoute r", slices.Repeat([]string{"transfer"}, 16)...)
	c.apply(routePolicyOn("p", "HTTPRoute r", "errorPages: [{statuses: [500], includeBackends: true, "+page+"}]"))
	c.expectRules("HTTPRoute r", slices.Repeat([]string{"503 guards=true"}, 16)...)
	c.expect("RoutePolicy p", isClosed)

	c.apply(routePolicyOn("p", "HTTPRoute r", "directResponse: {status: 200, "+page+"}"))
	c.expectRules("HTTPRoute r", slices.Repeat([]string{"503 guards=true"}, 16)...)
	c.expect("RoutePolicy p", isClosed)
}

func TestPolicyCostDoesNotGrowWithRoutes(t *testing.T) {
	cost := func(n int) float64 {
		c, route := manyRoutes(t, 0)
		c.apply(routePolicyOn("edge", "Gateway gw", "hsts: {}"), routePolicyOn("service", "Service web", "hsts: {}"),
			routePolicyOn("filter", "", allowOffice+", hsts: {}"))
		rules := fieldsOfRules(t, "{"+extensionRef("filter")+", "+webRef+"}")
		next := 0
		add := func() {
			o := route(next)
			o.Spec.Rules = rules
			next++
			c.translator.Put(o)
		}
		for range n {
			add()
		}
		c.translator.Flush(c.now)
		return testing.AllocsPerRun(5, func() {
			add()
			c.translator.Put(manifest(t, routePolicyOn("edge", "Gateway gw", fmt.Sprintf("hsts: {maxAge: %ds}", next))))
			if rows := c.translator.Flush(c.now).Rows; len(rows) != 2 {
				t.Errorf("a new route and a Gateway's policy change %d rows", len(rows))
			}
		})
	}
	if few, many := cost(1), cost(300); many > few+100 {
		t.Errorf("a change takes %.0f allocations with 1 route, and %.0f with 300", few, many)
	}
}

// The manual's policies decode, and only what they refer to is missing.
func TestPoliciesOfTheManual(t *testing.T) {
	page, err := os.ReadFile("../../docs/use/route-policy.md")
	if err != nil {
		t.Fatal(err)
	}
	found := 0
	for _, block := range regexp.MustCompile("(?s)```yaml\n(.*?)```").FindAllStringSubmatch(string(page), -1) {
		var p routepolicy.RoutePolicy
		if err := yaml.Unmarshal([]byte(block[1]), &p); err != nil || p.Kind != routepolicy.Kind {
			continue
		}
		found++
		c := newCluster(t, standalone)
		c.update(&p)
		c.settle()
		conditions := c.conditions("RoutePolicy " + p.Namespace + "/" + p.Name)[""]
		if _, ignored, fatal := routepolicy.Parse(p.Spec); len(ignored) > 0 || fatal != nil ||
			!strings.Contains(conditions[0].Message, "does not exist") {
			t.Errorf("%s: %v, %v, %s", p.Name, ignored, fatal, encoded(conditions))
		}
	}
	if found == 0 {
		t.Error("the page has no policy")
	}
}
