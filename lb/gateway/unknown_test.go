package gateway

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/internal/unknownfields"
	"causeway/internal/upgrade"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// applyNewer is apply for manifests of another release's CRD.
func (c *cluster) applyNewer(manifests ...string) {
	c.t.Helper()
	for _, manifest := range manifests {
		head, fields, _ := strings.Cut(manifest, ":")
		id := named(head)
		o := emptyObject(id.Kind)

		text, err := yaml.YAMLToJSON([]byte("{" + fields + "}"))
		if err == nil {
			text, err = unknownfields.Mark(upgrade.RouteSessions(text), reflect.TypeOf(o).Elem())
		}
		if err == nil {
			err = json.Unmarshal(text, o)
		}
		if err != nil {
			c.t.Fatalf("%s: %v", manifest, err)
		}

		o.SetNamespace(id.Namespace)
		o.SetName(id.Name)
		c.update(o)
	}
	c.settle()
}

// outcome says what a proxy with the rows does with "[METHOD] URL": "served", "closed"
// or "nothing".
func (c *cluster) outcome(request string) string {
	c.t.Helper()
	index := match.NewIndex()
	for _, row := range c.rows {
		index.Apply(row)
	}

	method, target, found := strings.Cut(request, " ")
	if !found {
		method = http.MethodGet
		target = request
	}
	u, err := url.Parse(target)
	if err != nil {
		c.t.Fatal(err)
	}

	all, _ := index.Explain(method, u, http.Header{}) // It fails if no Gateway has the port.
	switch {
	case len(all) == 0 || all[0].Listener == nil:
		return "nothing"
	case slices.ContainsFunc(all[0].Listener.Filters, func(f routing.Filter) bool { return f.Respond != nil }):
		return "closed"
	case all[0].Entry == nil:
		return "nothing"
	case all[0].Entry.Rule.Closed != nil || all[0].Entry.Rule.Backends[0].Invalid != "":
		return "closed"
	}
	return "served"
}

func TestUnknownFieldsFailClosed(t *testing.T) {
	const (
		backend   = "backendRefs: [{name: web, port: 80}]"
		terminate = "tls: {certificateRefs: [{name: cert}]}"
		listeners = httpListener + ", {name: https, port: 443, protocol: HTTPS, " + terminate + "}, " +
			"{name: other, port: 8443, protocol: HTTPS, " + terminate + "}, " +
			"{name: tls, port: 444, protocol: TLS, tls: {mode: Passthrough}}"
		rejected = "Accepted=False/UnsupportedValue"
		partial  = "gw:Accepted=True/Accepted gw:PartiallyInvalid=True/UnsupportedValue"
	)
	withListener := func(fields string) string {
		return gatewayWith(listeners + ", {name: a, hostname: a.test, " + fields + "}")
	}
	withRule := func(fields string) string {
		return "HTTPRoute r: spec: {parentRefs: [{name: gw}], rules: [{" + backend + "}, {" + fields + "}]}"
	}
	withSet := func(fields string) string {
		return "ListenerSet set: spec: {parentRef: {name: gw}, " + fields + "}"
	}
	const setListener = "{name: a, hostname: a.test, port: 80, protocol: HTTP"
	const toOther = "HTTPRoute r: spec: {parentRefs: [{name: gw}], rules: [{matches: [{path: {value: /a}}], " +
		"backendRefs: [{name: db, namespace: other, port: 80}]}]}"
	const fromRoute = "{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: app"

	for _, test := range []struct {
		// field is in the first manifest, and is named by the conditions of object.
		field      string
		manifests  []string
		object     string
		conditions string
		outcomes   map[string]string
	}{
		{"spec.listeners[4].filters", []string{withListener("port: 80, protocol: HTTP, filters: {requests: [{type: ExternalAuth}]}")},
			"Gateway gw", "Accepted=True/ListenersNotValid a:" + rejected + " a:Programmed=False/Invalid http:Accepted=True/Accepted",
			map[string]string{"http://a.test": "closed", "http://b.test": "served"}},
		{"spec.listeners[4].tls.managed", []string{withListener("port: 443, protocol: HTTPS, tls: {managed: true}")},
			"Gateway gw", "a:" + rejected, map[string]string{"https://a.test": "closed", "https://b.test": "served"}},
		{"spec.listeners[4].tls.mode", []string{withListener("port: 444, protocol: TLS, tls: {mode: Mutual}")},
			"Gateway gw", "a:" + rejected, map[string]string{"https://a.test:444": "closed", "https://b.test:444": "served"}},
		{"spec.listeners[4].allowedRoutes.namespaces.from",
			[]string{withListener("port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: Few}}")},
			"Gateway gw", "a:" + rejected, map[string]string{"http://a.test": "closed"}},
		{"spec.addresses[0].routability", []string{gatewayWith(listeners, "addresses: [{routability: Cluster}]")},
			"Gateway gw", "Accepted=False/UnsupportedAddress", map[string]string{"http://a.test": "nothing"}},
		{"spec.firewall", []string{gatewayWith(listeners, "firewall: {}")},
			"Gateway gw", "Accepted=False/Invalid", map[string]string{"http://a.test": "nothing"}},
		{"spec.tls.frontend.perPort[0].tls.crls",
			[]string{gatewayWith(listeners, "tls: {frontend: {default: {}, perPort: [{port: 443, tls: {crls: [a]}}]}}")},
			"Gateway gw", "https:" + rejected, map[string]string{"https://a.test": "closed", "https://a.test:8443": "served"}},
		{"spec.tls.frontend.default.crls",
			[]string{gatewayWith(listeners, "tls: {frontend: {default: {crls: [a]}, perPort: [{port: 443, tls: {}}]}}")},
			"Gateway gw", "other:" + rejected,
			map[string]string{"https://a.test": "served", "https://a.test:8443": "closed", "http://a.test": "served"}},
		{"spec.allowedListeners.ports",
			[]string{gatewayWith(listeners, "allowedListeners: {namespaces: {from: All}, ports: [81]}"), withSet("listeners: [" + setListener + "}]")},
			"ListenerSet set", "Accepted=False/NotAllowed", map[string]string{"http://b.test": "served"}},
		{"spec.listeners[0].filters", []string{withSet("listeners: [" + setListener + ", filters: {}}, {name: b, port: 81, protocol: HTTP}]")},
			"ListenerSet set", "a:" + rejected + " b:Accepted=True/Accepted", map[string]string{"http://a.test": "closed"}},
		{"spec.clients", []string{withSet("clients: [], listeners: [" + setListener + "}]")},
			"ListenerSet set", "Accepted=False/ListenersNotValid", map[string]string{"http://a.test": "closed", "http://b.test": "served"}},
		{"spec.private", []string{strings.Replace(ourClass, "}", ", private: true}", 1)},
			"GatewayClass causeway", "Accepted=False/Unsupported", map[string]string{"http://a.test": "nothing"}},

		{"spec.rules[1].auth", []string{withRule("matches: [{path: {value: /a}}], auth: {}, " + backend)},
			"HTTPRoute r", partial, map[string]string{"http://a.test/a/b": "closed", "http://a.test/b": "served"}},
		{"spec.rules[1].filters[0].jwt", []string{withRule("matches: [{path: {value: /a}}], filters: [{type: JWT, jwt: {}}], " + backend)},
			"HTTPRoute r", partial, map[string]string{"http://a.test/a": "closed", "http://a.test/b": "served"}},
		{"spec.rules[1].backendRefs[0].mtls", []string{withRule("matches: [{path: {value: /a}}], backendRefs: [{name: web, port: 80, mtls: true}]")},
			"HTTPRoute r", partial, map[string]string{"http://a.test/a": "closed"}},
		{"spec.rules[1].matches[0].sourceIP", []string{withRule("matches: [{sourceIP: 10.0.0.0/8}], " + backend)},
			"HTTPRoute r", partial, map[string]string{"http://a.test/": "closed"}},
		{"spec.rules[1].matches[0].headers[0].invert",
			[]string{withRule("matches: [{path: {value: /a}, headers: [{name: a, value: b, invert: true}]}], " + backend)},
			"HTTPRoute r", partial, map[string]string{"http://a.test/a": "closed", "http://a.test/b": "served"}},
		{"spec.rules[1].matches[0].path.ignoreCase", []string{withRule("matches: [{path: {value: /admin, ignoreCase: true}}], " + backend)},
			"HTTPRoute r", partial, map[string]string{"http://a.test/ADMIN": "closed", "http://a.test/b": "served"}},
		{"spec.rules[1].matches[0].path.type", []string{withRule("matches: [{path: {type: Glob, value: '/a/*'}}], " + backend)},
			"HTTPRoute r", partial, map[string]string{"http://a.test/a/b": "closed", "http://a.test/b": "served"}},
		{"spec.rules[1].matches[0].method", []string{withRule("matches: [{method: QUERY}], " + backend)},
			"HTTPRoute r", partial, map[string]string{"QUERY http://a.test/": "closed", "GET http://a.test/": "served"}},
		{"spec.rules[1].filters[0].externalAuth.forwardBody.maxSize",
			[]string{withRule("matches: [{path: {value: /a}}], filters: [{type: ExternalAuth, externalAuth: {forwardBody: {maxSize: 70000}}}]")},
			"HTTPRoute r", partial, map[string]string{"http://a.test/a": "closed"}},
		{"spec.rules[1].backendRefs[0].filters[0].externalAuth.forwardBody.maxSize",
			[]string{withRule("matches: [{path: {value: /a}}], backendRefs: [{name: web, port: 80, " +
				externalAuthFilter("protocol: HTTP, backendRef: {name: web, port: 80}, forwardBody: {maxSize: -1}") + "}]")},
			"HTTPRoute r", partial, map[string]string{"http://a.test/a": "closed"}},
		{"spec.clients", []string{"HTTPRoute r: spec: {parentRefs: [{name: gw}], clients: [], rules: [{matches: [{path: {value: /a}}], " + backend + "}]}"},
			"HTTPRoute r", "gw:" + rejected, map[string]string{"http://a.test/a": "closed", "http://a.test/b": "served"}},
		{"spec.parentRefs[0].clients", []string{"HTTPRoute r: spec: {parentRefs: [{name: gw, sectionName: http, clients: []}], " +
			"rules: [{matches: [{path: {value: /a}}], " + backend + "}]}"},
			"HTTPRoute r", "gw:" + rejected, map[string]string{"http://a.test/a": "closed", "https://a.test/a": "served"}},
		{"spec.rules[0].matches[0].method.glob", []string{"GRPCRoute r: spec: {parentRefs: [{name: gw}], hostnames: [a.test], " +
			"rules: [{matches: [{method: {service: shop, glob: true}}], " + backend + "}]}"},
			"GRPCRoute r", "gw:" + rejected, map[string]string{"POST http://a.test/shop.Cart/Get": "closed", "http://b.test": "served"}},
		{"spec.rules[0].filters", []string{"TLSRoute r: spec: {parentRefs: [{name: gw}], hostnames: [a.test], rules: [{filters: [{}], " + backend + "}]}"},
			"TLSRoute r", "gw:" + rejected, map[string]string{"https://a.test:444": "closed", "https://b.test:444": "served"}},

		{"spec.validation.minVersion", []string{"BackendTLSPolicy p: spec: {targetRefs: [{group: '', kind: Service, name: web}], " +
			"validation: {hostname: web, wellKnownCACertificates: System, minVersion: '1.3'}}"},
			"BackendTLSPolicy p", "gw:Accepted=False/Invalid", map[string]string{"http://a.test": "closed"}},
		{"spec.from[0].name", []string{"ReferenceGrant other/g: spec: {from: [" + fromRoute + ", name: x}], to: [{group: '', kind: Service}]}", toOther},
			"HTTPRoute r", "gw:ResolvedRefs=False/RefNotPermitted", map[string]string{"http://a.test/a": "closed"}},
		{"spec.to[0].port", []string{"ReferenceGrant other/g: spec: {from: [" + fromRoute + "}], to: [{group: '', kind: Service, port: 81}]}", toOther},
			"HTTPRoute r", "gw:ResolvedRefs=False/RefNotPermitted", map[string]string{"http://a.test/a": "closed"}},
	} {
		kind, _, _ := strings.Cut(test.manifests[0], " ")
		t.Run(kind+" "+test.field, func(t *testing.T) {
			// Broad routes, which must not get what is closed.
			before := []string{
				ourClass, gatewayWith(listeners, "allowedListeners: {namespaces: {from: All}}"),
			}
			c := newCluster(t, Config{Addresses: Nodes}, append(before, tlsSecret(t, "cert"), "Service other/db: spec: {ports: [{port: 80}]}")...)
			c.applyNewer(test.manifests...)
			c.apply("HTTPRoute all: spec: {parentRefs: [{name: gw}], rules: [{"+backend+"}]}",
				"TLSRoute all: spec: {parentRefs: [{name: gw}], hostnames: ['*.test'], rules: [{"+backend+"}]}")

			c.expect(test.object, test.conditions)
			for request, want := range test.outcomes {
				if got := c.outcome(request); got != want {
					t.Errorf("%s: %s, want %s", request, got, want)
				}
			}
			for what, text := range map[string]string{
				"the conditions": fmt.Sprint(c.conditions(test.object)), "the notices": fmt.Sprint(c.translator.Notices()),
			} {
				if !strings.Contains(text, test.field+",") {
					t.Errorf("%s do not name the field: %s", what, text)
				}
			}

			head, _, _ := strings.Cut(test.manifests[0], ":")
			c.remove(head)
			c.apply(before...)
			if got := c.translator.Notices(); len(got) > 0 || c.outcome("http://b.test/b") != "served" {
				t.Errorf("without the field: %s, with the notices %q", c.outcome("http://b.test/b"), got)
			}
		})
	}
}

func TestUnknownFieldsAffectOnlyTheirPart(t *testing.T) {
	c := newCluster(t, Config{Addresses: Nodes}, "Service other/db: spec: {ports: [{port: 80}]}")
	c.applyNewer(
		gatewayWith(httpListener, "backendTLS: {clientCertificateRef: {name: a}}"),
		"Gateway theirs: spec: {gatewayClassName: other, new: 1}",
		"HTTPRoute theirs: spec: {parentRefs: [{name: theirs}], new: 1}",
		`ReferenceGrant other/g: spec: {to: [{group: '', kind: Secret, key: a}, {group: '', kind: Service}], from: [
			{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: app},
			{group: gateway.networking.k8s.io, kind: HTTPRoute, namespace: app, name: x}]}`,
		`HTTPRoute r: status: {new: 1}, spec: {parentRefs: [{name: gw}], rules: [{backendRefs: [{name: db, namespace: other, port: 80}],
			sessionPersistence: {idleTimeout: 1h}, retry: {budget: 1}, timeouts: {idle: 1s}}]}`,
	)

	c.expect("HTTPRoute r", "gw:Accepted=True/Accepted gw:ResolvedRefs=True/ResolvedRefs gw:PartiallyInvalid=")
	if got := c.outcome("http://a.test"); got != "served" || len(c.translator.Notices()) > 0 {
		t.Errorf("%s, with the notices %q", got, c.translator.Notices())
	}
	if !slices.ContainsFunc(c.events, func(e Event) bool { return strings.Contains(e.Message, "idleTimeout") }) {
		t.Errorf("no Event names the ignored field: %+v", c.events)
	}
}

// A route for a Service must not leave it to be balanced at L4.
func TestUnknownFieldsRestrictAService(t *testing.T) {
	for _, spec := range []string{
		"parentRefs: [{group: '', kind: Service, name: web, port: 80}], rules: [{auth: {}}]",
		"parentRefs: [{group: '', kind: Service, name: web, port: 80, clients: []}]",
	} {
		c := newCluster(t, Config{})
		c.applyNewer("HTTPRoute r: spec: {" + spec + "}")
		if got := c.translator.Restrictions(); len(got) != 1 || got[0].Port != "http" {
			t.Errorf("%s restricts %+v", spec, got)
		}
	}
}

func TestBothFormsOfSessions(t *testing.T) {
	for spec, want := range map[string]string{
		"sessionName: cart":                 "{cookie: cart, path: /}",
		"type: Header, sessionName: X-Cart": "{cookie: X-Cart, path: /, inHeader: true}",
		"sessionName: cart, absoluteTimeout: 1s, cookieConfig: {lifetimeType: Permanent}": "{cookie: cart, path: /, maxAge: 1000000000}",
		"type: Cookie, cookie: {name: cart, path: /shop, lifetimeType: Session}":          "{cookie: cart, path: /shop}",
		"absoluteTimeout: 1s, cookie: {name: cart, path: /, lifetimeType: Permanent}":     "{cookie: cart, path: /, maxAge: 1000000000}",
		"type: Header, header: {name: X-Cart}":                                            "{cookie: X-Cart, path: /, inHeader: true}",
		"cookie: {path: '/;Domain=a.test'}":                                               "null",
	} {
		for _, kind := range []string{"HTTPRoute", "GRPCRoute"} {
			c := newCluster(t, Config{}, gatewayWith(httpListener))
			c.applyNewer(kind + " r: spec: {parentRefs: [{name: gw}], rules: [{}, {sessionPersistence: {" + spec + "}}]}")
			expectYAML(t, c.row(routing.Routes, kind+" r").Route.Rules[1].Session, want)
			if len(c.events) > 0 {
				t.Errorf("%s: %+v", spec, c.events)
			}
		}
	}
}
