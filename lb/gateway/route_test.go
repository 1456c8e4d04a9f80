package gateway

import (
	"fmt"
	"strings"
	"testing"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"

	"causeway/lb"
	"causeway/lb/routing"
)

const (
	webRef = "backendRefs: [{name: web, port: 80}]"
	toWeb  = "{" + webRef + "}"
	// allListeners accepts every kind of route.
	allListeners = httpListener + `, {name: tls, port: 443, protocol: TLS, tls: {mode: Passthrough}},
		{name: tcp, port: 90, protocol: TCP}, {name: udp, port: 53, protocol: UDP}`
	// webRow is the backend of webRef.
	webRow = "service: {namespace: app, name: web}, port: http, weight: 1"
)

func routeWith(kind, rules string) string {
	return kind + " r: spec: {parentRefs: [{name: gw}], rules: [" + rules + "]}"
}

func (c *cluster) route(name string) routing.Route {
	return valueOr(c.row(routing.Routes, name).Route, routing.Route{})
}

// parentsOf describes the parents in a route's row.
func (c *cluster) parentsOf(name string) string {
	var out []string
	for _, p := range c.route(name).Parents {
		if p.Listener.Name != "" {
			out = append(out, strings.Join(append([]string{p.Listener.Name}, p.Hostnames...), ","))
		} else {
			out = append(out, strings.TrimSuffix(p.Service.String()+"@"+p.Clients, "@"))
		}
	}
	return strings.Join(out, " ")
}

func TestAttachment(t *testing.T) {
	gateway := gatewayWith(`{name: any, port: 80, protocol: HTTP}, {name: wild, port: 80, protocol: HTTP, hostname: '*.a.com', allowedRoutes: {namespaces: {from: All}}},
		{name: exact, port: 81, protocol: HTTP, hostname: x.a.com, allowedRoutes: {namespaces: {from: Selector, selector: {matchLabels: {kubernetes.io/metadata.name: team}}}}},
		{name: tcp, port: 90, protocol: TCP}`, "defaultScope: All")
	for _, test := range []struct{ namespace, spec, parents, want string }{
		{"app", "parentRefs: [{name: gw}]", "any wild,*.a.com", "True/Accepted"},
		{"app", "parentRefs: [{name: gw}, {name: gw}, {name: gw, port: 80}]", "any wild,*.a.com", "True/Accepted"},
		{"app", "useDefaultGateways: All", "any wild,*.a.com", "True/Accepted"},
		{"app", "parentRefs: [{name: gw}], hostnames: [a.com, y.z.a.com, ba.com]", "any,a.com,y.z.a.com,ba.com wild,y.z.a.com", "True/Accepted"},
		{"team", "parentRefs: [{name: gw, namespace: app}], hostnames: ['*.com', '*.b.a.com']", "wild,*.a.com,*.b.a.com exact,x.a.com", "True/Accepted"},
		{"team", "parentRefs: [{name: gw, namespace: app, port: 81}]", "exact,x.a.com", "True/Accepted"},
		{"app", "parentRefs: [{name: gw, sectionName: wild}], hostnames: [a.com]", "", "False/NoMatchingListenerHostname"},
		{"team", "parentRefs: [{name: gw, namespace: app, sectionName: any}]", "", "False/NotAllowedByListeners"},
		{"app", "parentRefs: [{name: gw, sectionName: exact}]", "", "False/NotAllowedByListeners"},
		{"app", "parentRefs: [{name: gw, sectionName: tcp}]", "", "False/NotAllowedByListeners"},
		{"app", "parentRefs: [{name: gw, sectionName: any, port: 81}]", "", "False/NoMatchingParent"},
		{"app", "parentRefs: [{name: gw}], hostnames: ['A b']", "", "False/UnsupportedValue"},
		{"app", "parentRefs: [{name: gw, group: example.com}]", "", ""},
		{"team", "parentRefs: [{name: gw}]", "", ""},
	} {
		t.Run(test.spec, func(t *testing.T) {
			name := "HTTPRoute " + test.namespace + "/r"
			c := newCluster(t, standalone, gateway, name+": spec: {"+test.spec+"}")
			c.expect(name, "gw:Accepted="+test.want)
			if c.parentsOf(name) != test.parents {
				t.Errorf("parents are %q, want %q", c.parentsOf(name), test.parents)
			}
			for _, l := range c.gateway("gw").Status.Listeners {
				if want := strings.Count(test.parents, string(l.Name)); int(l.AttachedRoutes) != want {
					t.Errorf("listener %s has %d routes, want %d", l.Name, l.AttachedRoutes, want)
				}
			}
		})
	}
}

func TestRuleRows(t *testing.T) {
	const anyPath = "name: '0', matches: [{path: /, pathType: prefix}]"
	for _, test := range []struct{ kind, rule, want string }{
		{"HTTPRoute", "", anyPath},
		{"HTTPRoute", `{name: api, matches: [{path: {type: Exact, value: /a}, method: PUT, queryParams: [{name: Q, value: x}, {name: q, value: z}],
			headers: [{name: X-A, value: 'a+', type: RegularExpression}, {name: x-a, value: ignored}]}, {path: {type: RegularExpression, value: /b.*}}]}`,
			`name: api, matches: [{path: /a, pathType: exact, method: PUT, query: [{name: Q, value: x}, {name: q, value: z}],
			headers: [{name: x-a, value: 'a+', regex: true}]}, {path: /b.*, pathType: regex}]`},
		{"HTTPRoute", "{backendRefs: [{name: web, port: 81, weight: 0}, {name: web, port: 82, filters: [{type: ResponseHeaderModifier, responseHeaderModifier: {remove: [Server]}}]}]}",
			anyPath + `, backends: [{service: {namespace: app, name: web}, port: '81', weight: 0},
			{service: {namespace: app, name: web}, port: h2, weight: 1, http2: true, filters: [{responseHeaders: {remove: [Server]}}]}]`},
		{"HTTPRoute", "{filters: [{type: RequestHeaderModifier, requestHeaderModifier: {set: [{name: Host, value: 'a.com:8'}, {name: A, value: b}, {name: a, value: c}]}}]}",
			anyPath + ", filters: [{rewrite: {hostname: 'a.com:8'}}, {requestHeaders: {set: [{name: A, value: b}]}}]"},
		{"HTTPRoute", "{filters: [{type: RequestRedirect, requestRedirect: {scheme: https, port: 8443, path: {type: ReplacePrefixMatch, replacePrefixMatch: ''}}}]}",
			anyPath + ", filters: [{redirect: {status: 302, scheme: https, port: 8443, path: {value: /, prefix: true}}}]"},
		{"HTTPRoute", `{filters: [{type: URLRewrite, urlRewrite: {hostname: a.com, path: {type: ReplaceFullPath, replaceFullPath: /b}}},
			{type: CORS, cors: {allowOrigins: ['https://*.a.com'], allowMethods: ['*'], allowHeaders: [X-A], allowCredentials: true}},
			{type: RequestMirror, requestMirror: {backendRef: {name: web, port: 80}, fraction: {numerator: 1, denominator: 8}}}]}`,
			anyPath + `, filters: [{rewrite: {hostname: a.com, path: {value: /b}}}, {cors: {origins: ['https://*.a.com'], methods: ['*'], headers: [X-A], credentials: true, maxAge: 5}},
			{mirror: {backend: {` + webRow + "}, numerator: 1, denominator: 8}}]"},
		{"HTTPRoute", `{timeouts: {request: 0s, backendRequest: 1s}, retry: {attempts: 99, codes: [503], backoff: 1ms},
			sessionPersistence: {absoluteTimeout: 2s, cookie: {name: s, lifetimeType: Permanent}}}`,
			anyPath + ", timeout: 0, backendTimeout: 1000000000, retry: {attempts: 10, codes: [503], backoff: 1000000, onlyIdempotent: true}, session: {cookie: s, path: /, maxAge: 2000000000}"},
		{"GRPCRoute", "{matches: [{method: {service: .a.B, method: C}}, {headers: [{name: A, value: b}]}], " + webRef + "}",
			"name: '0', matches: [{grpc: {service: a.B, method: C}}, {grpc: {}, headers: [{name: a, value: b}]}], backends: [{" + webRow + ", http2: true}]"},
		{"TLSRoute", "{backendRefs: [{name: web, port: 443}]}", "name: '0', backends: [{service: {namespace: app, name: web}, port: https, weight: 1}]"},
		{"TCPRoute", toWeb, "name: '0', backends: [{" + webRow + "}]"},
		{"UDPRoute", "{backendRefs: [{name: web, port: 53}]}", "name: '0', backends: [{service: {namespace: app, name: web}, port: dns, weight: 1}]"},
	} {
		t.Run(test.kind, func(t *testing.T) {
			c := newCluster(t, standalone, gatewayWith(allListeners), routeWith(test.kind, test.rule))
			c.expect(test.kind+" r", "gw:Accepted=True/Accepted gw:ResolvedRefs=True/ResolvedRefs gw:PartiallyInvalid=")
			expectYAML(t, c.route(test.kind+" r").Rules, "[{"+test.want+"}]")
		})
	}
}

func TestInvalidRules(t *testing.T) {
	const dropped, closed, incompatible = "dropped", "UnsupportedValue", "IncompatibleFilters"
	edit := func(text string) string {
		return "filters: [{type: RequestHeaderModifier, requestHeaderModifier: {" + text + "}}]"
	}
	c := newCluster(t, standalone, gatewayWith(httpListener))
	for rule, outcome := range map[string]string{
		"matches: [{path: {type: RegularExpression, value: '(?=a)'}}]":                    dropped,
		"matches: [{path: {type: RegularExpression, value: 'a)|(b'}}]":                    dropped,
		`matches: [{headers: [{name: a, type: RegularExpression, value: '\Qa'}]}]`:        dropped,
		"matches: [{path: {value: relative}}]":                                            dropped,
		"matches: [{path: {value: /a/..}}]":                                               dropped,
		"matches: [{path: {type: glob}}]":                                                 dropped,
		"matches: [{method: get}]":                                                        dropped,
		"matches: [{headers: [{name: 'a b', value: c}]}]":                                 dropped,
		edit(`set: [{name: a, value: "b\r\nc: d"}]`):                                      closed,
		edit("add: [{name: Transfer-Encoding, value: chunked}]"):                          closed,
		edit("remove: [content-length]"):                                                  closed,
		edit("add: [{name: Host, value: a.com}]"):                                         closed,
		edit("set: [{name: Host, value: 'a/b c'}]"):                                       closed,
		"filters: [{type: URLRewrite}]":                                                   closed,
		"filters: [{type: Login}]":                                                        closed,
		"filters: [{type: CORS, cors: {}, urlRewrite: {}}]":                               closed,
		"filters: [{type: CORS, cors: {allowOrigins: [a.com]}}]":                          closed,
		"filters: [{type: ExternalAuth, externalAuth: {protocol: GRPC}}]":                 closed,
		"filters: [{type: RequestRedirect, requestRedirect: {statusCode: 200}}]":          closed,
		"filters: [{type: RequestMirror, requestMirror: {backendRef: {}, percent: 101}}]": closed,
		"backendRefs: [{name: web, port: 80, weight: -1}]":                                closed,
		"backendRefs: [{name: web, port: 80, filters: [{type: Login}]}]":                  closed,
		"timeouts: {request: 1.5s}":                                                       closed,
		"timeouts: {request: 1s, backendRequest: 2s}":                                     closed,
		"retry: {codes: [200]}":                                                           closed,
		"sessionPersistence: {type: Header, header: {name: Host}}":                        closed,
		"sessionPersistence: {type: Header, cookie: {name: s}}":                           closed,
		"sessionPersistence: {header: {name: s}}":                                         closed,
		"sessionPersistence: {cookie: {lifetimeType: Permanent}}":                         closed,

		"filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplaceFullPath, replaceFullPath: '/a HTTP/1.1'}}}]":                              closed,
		"matches: [{path: {type: Exact}}], filters: [{type: URLRewrite, urlRewrite: {path: {type: ReplacePrefixMatch, replacePrefixMatch: /a}}}]": closed,
		"filters: [{type: RequestRedirect, requestRedirect: {}}, {type: URLRewrite, urlRewrite: {}}]":                                             incompatible,
		"filters: [{type: RequestRedirect, requestRedirect: {}}], " + webRef:                                                                      incompatible,
	} {
		t.Run(rule, func(t *testing.T) {
			c.t = t
			c.apply(routeWith("HTTPRoute", toWeb+", {"+rule+"}"))
			c.expect("HTTPRoute r", "gw:Accepted=True/Accepted gw:PartiallyInvalid=True/UnsupportedValue")
			rules := c.route("HTTPRoute r").Rules
			if message := c.conditions("HTTPRoute r")["gw"][2].Message; !strings.HasPrefix(message, "Dropped Rule 1: ") {
				t.Errorf("the message is %q", message)
			}
			isClosed := len(rules) == 2 && rules[1].Closed != nil && len(rules[1].Backends)+len(rules[1].Filters) == 0
			if rules[0].Closed != nil || (outcome == dropped && len(rules) != 1) || (outcome != dropped && !isClosed) {
				t.Errorf("the rules are %s", encoded(rules))
			}
			c.apply(routeWith("HTTPRoute", "{"+rule+"}"))
			c.expect("HTTPRoute r", "gw:PartiallyInvalid= gw:Accepted=False/"+strings.Replace(outcome, dropped, closed, 1))
			if n := c.gateway("gw").Status.Listeners[0].AttachedRoutes; n != 0 || (len(c.route("HTTPRoute r").Rules) == 0) != (outcome == dropped) {
				t.Errorf("alone, it counts as %d attached routes and has the row %s", n, encoded(c.route("HTTPRoute r")))
			}
		})
	}
}

func TestUnresolvedFilters(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", "{filters: [{type: ExtensionRef, extensionRef: {group: a.com, kind: Login, name: x}}], "+webRef+"}"),
		routeWith("GRPCRoute", "{filters: [{type: RequestMirror, requestMirror: {backendRef: {name: nope, port: 80}}}], "+webRef+"}"))
	c.expect("HTTPRoute r", "gw:Accepted=True/Accepted gw:ResolvedRefs=False/InvalidKind")
	c.expect("GRPCRoute r", "gw:Accepted=True/Accepted gw:ResolvedRefs=False/BackendNotFound")
	if extension, mirror := c.route("HTTPRoute r").Rules[0], c.route("GRPCRoute r").Rules[0]; extension.Closed == nil || mirror.Closed != nil || len(mirror.Filters) > 0 {
		t.Errorf("an unknown filter should close its rule, and a missing mirror should not: %s, %s", encoded(extension), encoded(mirror))
	}
}

func TestOversizedRoute(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener))
	o := manifest(t, routeWith("HTTPRoute", "{matches: [{}]}")).(*gatewayv1.HTTPRoute)
	o.Spec.Rules[0].Matches[0].Headers = []gatewayv1.HTTPHeaderMatch{{Name: "a", Value: strings.Repeat("<", routing.MaxRow/6)}}
	c.update(o)
	c.settle()
	c.expect("HTTPRoute r", "gw:Accepted=False/UnsupportedValue")
	if c.row(routing.Routes, "HTTPRoute r").Route != nil {
		t.Error("it has a row")
	}
}

func TestBackendReferences(t *testing.T) {
	const imported = "group: multicluster.x-k8s.io, kind: ServiceImport, "
	c := newCluster(t, standalone, gatewayWith(httpListener), "Service headless: spec: {clusterIP: None, ports: [{port: 80}]}",
		"Service outside: spec: {type: ExternalName, externalName: a.com, ports: [{port: 80}]}", "ServiceImport web: spec: {ports: [{port: 80}]}",
		"Service team/open: spec: {ports: [{port: 80}]}", "Service team/private: spec: {ports: [{port: 80}]}", "ServiceImport team/open: spec: {ports: [{port: 80}]}",
		grant("team", "HTTPRoute", "{group: '', kind: Service, name: open}"))
	for ref, want := range map[string]string{
		"name: headless, port: 80":                         "app/headless:80",
		imported + "name: web, port: 80":                   lb.DerivedName(lb.Name{Namespace: "app", Name: "web"}).String() + ":80",
		"name: open, namespace: team, port: 80":            "team/open:80",
		"name: private, namespace: team, port: 80":         "RefNotPermitted",
		imported + "name: open, namespace: team, port: 80": "RefNotPermitted",
		"name: nope, port: 80":                             "BackendNotFound",
		"name: web, port: 9":                               "BackendNotFound",
		"name: web":                                        "BackendNotFound",
		"name: web, port: 53":                              "UnsupportedProtocol",
		"name: web, port: 443":                             "UnsupportedProtocol",
		"name: web, kind: Bucket":                          "InvalidKind",
		"name: outside, port: 80":                          "InvalidKind",
	} {
		c.apply(routeWith("HTTPRoute", "{backendRefs: [{weight: 3, "+ref+"}]}"))
		b := c.route("HTTPRoute r").Rules[0].Backends[0]
		valid := strings.Contains(want, "/")
		if b.Weight != 3 || valid != (b.Invalid == "") || (valid && b.ServicePort.String() != want) {
			t.Errorf("%s gives %s, want %s", ref, encoded(b), want)
		}
		if !valid {
			c.expect("HTTPRoute r", "gw:Accepted=True/Accepted gw:ResolvedRefs=False/"+want)
		}
	}
	c.apply(routeWith("HTTPRoute", "{backendRefs: [{name: open, namespace: team, port: 80}]}"))
	c.remove("ReferenceGrant team/grant")
	if c.route("HTTPRoute r").Rules[0].Backends[0].Invalid == "" {
		t.Error("the backend outlives its ReferenceGrant")
	}
}

func TestServiceParents(t *testing.T) {
	const web = "{group: '', kind: Service, name: web, namespace: app"
	derived := lb.DerivedName(lb.Name{Namespace: "app", Name: "web"}).String()
	for _, test := range []struct{ name, parents, row, want string }{
		{"HTTPRoute r", web + "}", "app/web:http app/web:81 app/web:h2", "web:Accepted=True/Accepted"},
		{"GRPCRoute r", web + ", sectionName: h2}", "app/web:h2", "web:Accepted=True/Accepted"},
		{"HTTPRoute team/r", web + ", port: 80}", "app/web:http@team", "web:Accepted=True/Accepted web:ResolvedRefs=True/ResolvedRefs"},
		{"HTTPRoute team/r", web + ", port: 80}, {name: gw, namespace: app}", "app/web:http@team http", "gw:ResolvedRefs=False/RefNotPermitted"},
		{"HTTPRoute r", "{group: multicluster.x-k8s.io, kind: ServiceImport, name: web}", derived + ":80", "web:Accepted=True/Accepted"},
		{"HTTPRoute r", web + ", port: 53}", "", "web:Accepted=False/NoMatchingParent"},
		{"HTTPRoute r", "{group: '', kind: Service, name: nope}", "", "nope:Accepted=False/NoMatchingParent"},
		{"HTTPRoute r", "{group: '', kind: Service, name: headless}", "", "headless:Accepted=False/UnsupportedValue"},
		{"TCPRoute r", web + "}", "", "web:Accepted=False/NotAllowedByListeners"},
	} {
		c := newCluster(t, standalone, gatewayWith("{name: http, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: All}}}"),
			"Service headless: spec: {clusterIP: None, ports: [{port: 80}]}", "ServiceImport web: spec: {ports: [{port: 80}]}",
			test.name+": spec: {parentRefs: ["+test.parents+"], rules: [{backendRefs: [{name: web, namespace: app, port: 80}]}]}")
		c.expect(test.name, test.want)
		if c.parentsOf(test.name) != test.row {
			t.Errorf("%s gives %q, want %q", test.parents, c.parentsOf(test.name), test.row)
		}
	}
	c := newCluster(t, Config{Chained: true}, "HTTPRoute r: spec: {parentRefs: ["+web+"}]}", gatewayWith(allListeners))
	c.expect("HTTPRoute r", "web:Accepted=True/Accepted")
	c.expect("Gateway gw", "udp:Accepted=True/Accepted")
}

func TestStatusKeepsWhatIsNotOurs(t *testing.T) {
	const condition = "conditions: [{type: %s, status: 'True', reason: Old, message: '', lastTransitionTime: '2020-01-01T00:00:00Z'}]"
	entry := func(parent, controller string) string {
		return fmt.Sprintf("{parentRef: {name: %s}, controllerName: %s, "+condition+"}", parent, controller, accepted)
	}
	c := newCluster(t, standalone, gatewayWith(httpListener)+fmt.Sprintf(", status: {"+condition+"}", "example.com/DNS"),
		routeWith("HTTPRoute", toWeb)+", status: {parents: ["+entry("gw", ControllerName)+","+entry("stale", ControllerName)+","+entry("gw", "example.com/other")+"]}")
	got := c.objects[named("HTTPRoute r")].(*gatewayv1.HTTPRoute).Status.Parents
	if len(got) != 2 {
		t.Fatalf("the parents are %s", encoded(got))
	}
	expectYAML(t, got[1], entry("gw", "example.com/other"))
	expectYAML(t, got[0].Conditions[0], "{type: Accepted, status: 'True', reason: Accepted, message: accepted by Causeway, observedGeneration: 1, lastTransitionTime: '2020-01-01T00:00:00Z'}")
	if first := c.gateway("gw").Status.Conditions[0]; first.Type != "example.com/DNS" {
		t.Errorf("the Gateway's first condition is %s", encoded(first))
	}
	c.apply("HTTPRoute r: spec: {parentRefs: [{name: gw, port: 9}]}")
	if changed := c.conditions("HTTPRoute r")["gw"][0]; !changed.LastTransitionTime.Time.Equal(c.now) {
		t.Errorf("a new outcome has the time %v, want %v", changed.LastTransitionTime, c.now)
	}
}

func TestBoundaryOnARouteFailsClosed(t *testing.T) {
	for _, kind := range []string{"HTTPRoute", "GRPCRoute", "TCPRoute"} {
		c := newCluster(t, standalone, gatewayWith(allListeners), routeWith(kind, toWeb))
		route := manifest(t, routeWith(kind, toWeb))
		route.SetAnnotations(map[string]string{lb.AnnotationOnlyClusters: "area=eu"})
		c.update(route)
		c.settle()
		c.expect(kind+" r", "gw:Accepted=True/Accepted gw:ResolvedRefs=False/UnsupportedValue")
		if b := c.route(kind + " r").Rules[0].Backends[0]; !strings.Contains(b.Invalid, "applies only to Services") {
			t.Errorf("the %s has the backend %s", kind, encoded(b))
		}
		c.apply(routeWith(kind, toWeb))
		c.expect(kind+" r", "gw:ResolvedRefs=True/ResolvedRefs")
	}
}
