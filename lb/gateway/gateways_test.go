package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/gateway-api/pkg/features"

	"causeway/lb/routing"
)

// standalone needs no load balancer for a Gateway to be programmed.
var standalone = Config{Standalone: true}

func httpsListener(name, hostname, secret string) string {
	if hostname != "" {
		hostname = "hostname: '" + hostname + "', "
	}
	return fmt.Sprintf("{name: %s, port: 443, protocol: HTTPS, %stls: {certificateRefs: [{name: %s}]}}", name, hostname, secret)
}

func grant(namespace, fromKind, to string) string {
	return fmt.Sprintf("ReferenceGrant %s/grant: spec: {from: [{group: gateway.networking.k8s.io, kind: %s, namespace: app}], to: [%s]}", namespace, fromKind, to)
}

func TestClassListsEveryImplementedFeature(t *testing.T) {
	unclaimed := []features.FeatureName{
		features.SupportGatewayAddressRoutability, features.SupportGatewayAddressRoutabilityCluster,
		features.SupportGatewayListenerFilters, features.SupportClusterTrustBundle,
		features.SupportGatewayRouteHostnameIntersectionPrecedence,
		// The filter keeps the default of Gateway API 1.6 for allowedResponseHeaders.
		features.SupportHTTPRouteExternalAuth, features.SupportHTTPRouteExternalAuthHTTP,
		features.SupportHTTPRouteExternalAuthForwardBody,
	}
	listed := func(cfg Config) (names []string) {
		for _, f := range newCluster(t, cfg).objects[named("GatewayClass causeway")].(*gatewayv1.GatewayClass).Status.SupportedFeatures {
			names = append(names, string(f.Name))
		}
		return names
	}
	var all []string
	for f := range features.AllFeatures {
		if !slices.Contains(unclaimed, f.Name) {
			all = append(all, string(f.Name))
		}
	}
	slices.Sort(all)
	if !slices.Equal(listed(Config{}), all) {
		t.Errorf("features are %v, want %v", listed(Config{}), all)
	}
	if chained := listed(Config{Chained: true}); !slices.Equal(chained, all) {
		t.Errorf("in chained mode, features are %v", chained)
	}
}

func TestClassConditions(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), "GatewayClass other: spec: {controllerName: example.com/other}",
		"Gateway foreign: spec: {gatewayClassName: other, listeners: ["+httpListener+"]}")
	c.expect("GatewayClass causeway", "Accepted=True/Accepted SupportedVersion=True/SupportedVersion")
	c.expect("GatewayClass other", "Accepted=")
	c.expect("Gateway foreign", "Accepted=")
	for _, invalid := range []string{
		ourClass + ", metadata: {annotations: {causeway.io/source-ranges: everyone}}",
		"GatewayClass causeway: spec: {controllerName: causeway.io/gateway-controller, parametersRef: {group: '', kind: ConfigMap, name: x}}",
	} {
		c.apply(invalid)
		c.expect("GatewayClass causeway", "Accepted=False/InvalidParameters")
		c.expect("Gateway gw", "Accepted=False/InvalidParameters Programmed=False/Invalid")
		if len(c.rows) > 0 {
			t.Errorf("an invalid class is served: %s", encoded(c.changed))
		}
	}
	c.apply(ourClass)
	c.remove("GatewayClass causeway", "GatewayClass other")
	c.expect("Gateway gw", "Accepted=Unknown/Pending Programmed=Unknown/Pending http:Programmed=")
	c.expect("Gateway foreign", "Accepted=")
	for version, want := range map[string]string{
		"v1.2.0": "False/UnsupportedVersion", "v1.6.3": "True/SupportedVersion", "v1.7.1": "True/SupportedVersion",
		"v1.70.0": "False/UnsupportedVersion",
	} {
		newCluster(t, Config{BundleVersion: version}).expect("GatewayClass causeway", "Accepted=True/Accepted SupportedVersion="+want)
	}
}

func TestListenerConditions(t *testing.T) {
	cert, key := selfSigned(t)
	_, otherKey := selfSigned(t)
	common := []string{
		tlsSecret(t, "a", "a.example.com"), tlsSecret(t, "b", "b.example.com"), tlsSecret(t, "wild", "*.example.com"),
		tlsSecret(t, "vault/granted"), tlsSecret(t, "vault/private"), grant("vault", "Gateway", "{group: '', kind: Secret, name: granted}"),
		fmt.Sprintf("Secret mismatch: stringData: {tls.crt: %q, tls.key: %q}", cert, otherKey),
		fmt.Sprintf("Secret swapped: stringData: {tls.crt: %q, tls.key: %q}", key, cert),
	}
	const badCertificate = "l:Accepted=True/Accepted l:ResolvedRefs=False/InvalidCertificateRef l:Programmed=False/Invalid ResolvedRefs=False/ListenersNotResolved"
	for _, test := range []struct{ name, listeners, served, want string }{
		{"valid", httpListener, "http", `Accepted=True/Accepted Programmed=True/Programmed ResolvedRefs=True/ResolvedRefs http:Accepted=True/Accepted
			http:Programmed=True/Programmed http:ResolvedRefs=True/ResolvedRefs http:Conflicted=False/NoConflicts http:OverlappingTLSConfig=`},
		{"none", "", "", "Accepted=False/ListenersNotValid"},
		{"only an unknown protocol", "{name: l, port: 1, protocol: QUIC}", "", "Accepted=False/ListenersNotValid Programmed=False/Invalid l:Accepted=False/UnsupportedProtocol"},
		{"one of two invalid", httpListener + ", {name: l, port: 80, protocol: QUIC}", "http", "Accepted=True/ListenersNotValid Programmed=True/Programmed"},
		{"port out of range", "{name: l, port: 65616, protocol: HTTP}", "", "l:Accepted=False/PortUnavailable"},
		{"port of SSH", "{name: l, port: 22, protocol: TCP}, {name: udp, port: 22, protocol: UDP}", "udp", "l:Accepted=False/PortUnavailable"},
		{"bad hostname", "{name: l, port: 80, protocol: HTTP, hostname: 'a.*.com'}", "", "l:Accepted=False/UnsupportedValue"},
		{"same name", httpListener + ", {name: http, port: 81, protocol: HTTP}", "", "http:Accepted=False/UnsupportedValue"},
		{"HTTPS without tls", "{name: l, port: 443, protocol: HTTPS}", "", "l:Accepted=False/UnsupportedValue"},
		{"HTTPS passthrough", "{name: l, port: 443, protocol: HTTPS, tls: {mode: Passthrough}}", "", "l:Accepted=False/UnsupportedValue"},
		{"no selector", "{name: l, port: 80, protocol: HTTP, allowedRoutes: {namespaces: {from: Selector}}}", "", "l:Accepted=False/UnsupportedValue"},
		{"no valid kind", "{name: l, port: 80, protocol: HTTP, allowedRoutes: {kinds: [{kind: TCPRoute}]}}", "", "l:ResolvedRefs=False/InvalidRouteKinds l:Programmed=False/Invalid"},
		{"one valid kind", "{name: l, port: 80, protocol: HTTP, allowedRoutes: {kinds: [{kind: X}, {kind: GRPCRoute}]}}", "l", "l:ResolvedRefs=False/InvalidRouteKinds l:Programmed=True/Programmed"},
		{"missing Secret", httpsListener("l", "", "nope"), "", badCertificate},
		{"another key", httpsListener("l", "", "mismatch"), "", badCertificate},
		{"key in tls.crt", httpsListener("l", "", "swapped"), "", badCertificate},
		{"not a Secret", httpsListener("l", "", "a, kind: ConfigMap"), "", badCertificate},
		{"granted", httpsListener("l", "", "granted, namespace: vault"), "l", "l:ResolvedRefs=True/ResolvedRefs"},
		{"not granted", httpsListener("l", "", "private, namespace: vault"), "", "l:ResolvedRefs=False/RefNotPermitted"},
		{"not granted and missing", httpsListener("l", "", "nope, namespace: vault"), "", "l:ResolvedRefs=False/RefNotPermitted"},
		{"same hostname", httpListener + ", {name: l, port: 80, protocol: HTTP}, {name: ok, port: 80, protocol: HTTP, hostname: a.com}", "ok",
			"http:Conflicted=True/HostnameConflict l:Conflicted=True/HostnameConflict l:Accepted=False/HostnameConflict Accepted=True/ListenersNotValid"},
		{"TCP and HTTP", httpListener + ", {name: l, port: 80, protocol: TCP}, {name: udp, port: 80, protocol: UDP}", "udp",
			"http:Conflicted=True/ProtocolConflict l:Conflicted=True/ProtocolConflict"},
		{"HTTPS and TLS", httpsListener("a", "a.example.com", "a") + ", {name: l, port: 443, protocol: TLS, tls: {mode: Passthrough}}", "a l", "Accepted=True/Accepted"},
		{"overlapping hostnames", httpsListener("a", "x.y.a.com", "a") + "," + httpsListener("b", "*.a.com", "b") + "," + httpsListener("c", "a.com", "granted, namespace: vault"), "a b c",
			"a:OverlappingTLSConfig=True/OverlappingHostnames b:OverlappingTLSConfig=True/OverlappingHostnames c:OverlappingTLSConfig="},
		{"overlapping certificates", httpsListener("a", "a.example.com", "a") + "," + httpsListener("b", "b.example.com", "wild"), "a b",
			"a:OverlappingTLSConfig=True/OverlappingCertificates b:OverlappingTLSConfig=True/OverlappingCertificates"},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newCluster(t, standalone, append(slices.Clone(common), gatewayWith(test.listeners))...)
			c.expect("Gateway gw", test.want)
			if c.served("Gateway gw") != test.served {
				t.Errorf("served listeners are %q, want %q", c.served("Gateway gw"), test.served)
			}
			if strings.Contains(encoded(c.gateway("gw").Status), strings.Split(key, "\n")[2]) {
				t.Error("the status contains a private key")
			}
		})
	}
}

func TestCertificateRows(t *testing.T) {
	c := newCluster(t, standalone, tlsSecret(t, "a", "a.com"), tlsSecret(t, "unused"), gatewayWith(httpsListener("https", "", "a")), routeWith("HTTPRoute", toWeb))
	before := c.row(routing.Certificates, "Secret a").Certificate
	if before == nil || c.row(routing.Certificates, "Secret unused").Certificate != nil {
		t.Fatal("only the Secret in use should have a row")
	}
	c.apply(tlsSecret(t, "a", "a.com"))
	if len(c.changed) != 1 || c.changed[0].Certificate == nil || c.changed[0].Certificate.Key == before.Key {
		t.Errorf("a renewal changed %d rows, want only the certificate", len(c.changed))
	}
	c.remove("Secret a")
	expectYAML(t, c.changed, "[{gone: {table: listeners, id: {kind: Gateway, namespace: app, name: gw}}}, {gone: {table: certificates, id: {kind: Secret, namespace: app, name: a}}}]")
	if n := c.gateway("gw").Status.Listeners[0].AttachedRoutes; n != 1 {
		t.Errorf("the listener without a certificate has %d routes, want 1", n)
	}
}

func TestClientCertificateValidation(t *testing.T) {
	ca, key := selfSigned(t)
	validation := func(ref, mode string) string {
		return fmt.Sprintf("{validation: {mode: '%s', caCertificateRefs: [{%s}]}}", mode, ref)
	}
	c := newCluster(t, standalone, tlsSecret(t, "a"), caConfigMap(t, "vault/ca"), fmt.Sprintf("ConfigMap ca: data: {ca.crt: %q}", ca+key), "ConfigMap junk: data: {ca.crt: junk}")
	apply := func(byDefault, on8443 string) {
		c.apply(gatewayWith(httpListener+","+httpsListener("a", "", "a")+", {name: b, port: 8443, protocol: HTTPS, tls: {certificateRefs: [{name: a}]}}",
			"tls: {frontend: {default: "+byDefault+", perPort: [{port: 8443, tls: "+on8443+"}]}}"))
	}
	apply(validation("kind: ConfigMap, name: ca", ""), "{}")
	c.expect("Gateway gw", "Accepted=True/Accepted InsecureFrontendValidationMode=")
	if l := c.row(routing.ListenerLists, "Gateway gw").Listeners.Listeners; l[0].ClientCAs != "" || l[1].ClientCAs != ca || l[1].InsecureFallback || l[2].ClientCAs != "" {
		t.Errorf("only listener a should have the CA, without its key: %s", encoded(l))
	}
	apply("{}", validation("kind: ConfigMap, name: ca", "AllowInsecureFallback"))
	c.expect("Gateway gw", "InsecureFrontendValidationMode=True/ConfigurationChanged")
	if l := c.row(routing.ListenerLists, "Gateway gw").Listeners.Listeners; l[1].ClientCAs != "" || l[2].ClientCAs != ca || !l[2].InsecureFallback {
		t.Errorf("only listener b should have the CA: %s", encoded(l))
	}
	for ref, reason := range map[string]string{
		"kind: ConfigMap, name: nope": "InvalidCACertificateRef", "kind: ConfigMap, name: junk": "InvalidCACertificateRef",
		"group: certificates.k8s.io, kind: ClusterTrustBundle, name: ca": "InvalidCACertificateKind",
		"kind: Service, name: web":                                       "InvalidCACertificateKind", "kind: ConfigMap, name: ca, namespace: vault": "RefNotPermitted",
	} {
		apply(validation(ref, ""), "{}")
		c.expect("Gateway gw", "InsecureFrontendValidationMode= a:Accepted=False/NoValidCACertificate a:Programmed=False/Invalid a:ResolvedRefs=False/"+reason)
		if c.served("Gateway gw") != "http b" {
			t.Errorf("with %s, the served listeners are %q", ref, c.served("Gateway gw"))
		}
	}
}

func TestBackendClientCertificate(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener, "tls: {backend: {clientCertificateRef: {name: client}}}"))
	c.expect("Gateway gw", "Accepted=True/Accepted ResolvedRefs=False/InvalidClientCertificateRef")
	c.apply(tlsSecret(t, "client"))
	c.expect("Gateway gw", "ResolvedRefs=True/ResolvedRefs")
	if c.row(routing.Gateways, "Gateway gw").Gateway.ClientCertificate != named("Secret client") || c.row(routing.Certificates, "Secret client").Certificate == nil {
		t.Error("the client certificate is not in the rows")
	}
}

func setWith(name, listeners string) string {
	return "ListenerSet " + name + ": spec: {parentRef: {name: gw, namespace: app}, listeners: [" + listeners + "]}"
}

func TestListenerSets(t *testing.T) {
	const onA = "{name: a, port: 80, protocol: HTTP, hostname: a.com}"
	listeners := httpListener + "," + httpsListener("https", "", "missing")
	c := newCluster(t, Config{}, gatewayWith(listeners), tlsSecret(t, "a"), setWith("older", onA+", {name: tcp, port: 80, protocol: TCP}, {name: extra, port: 90, protocol: TCP}"),
		setWith("newer", onA+","+httpsListener("takeover", "", "a")), setWith("team/far", "{name: b, port: 80, protocol: HTTP, hostname: b.com}"))
	c.expect("ListenerSet older", "Accepted=False/NotAllowed Programmed=False/NotAllowed")

	c.apply(gatewayWith(listeners, "allowedListeners: {namespaces: {from: Selector, selector: {matchLabels: {sets: allowed}}}}"), "Namespace app: metadata: {labels: {sets: allowed}}")
	c.expect("ListenerSet older", "Programmed=False/Pending")
	c.assign("gw", "[{ip: 192.0.2.1}]")
	c.expect("ListenerSet older", "Accepted=True/ListenersNotValid Programmed=True/Programmed a:Programmed=True/Programmed tcp:Programmed=False/ProtocolConflict")
	c.expect("ListenerSet newer", "Accepted=False/ListenersNotValid Programmed=False/ListenersNotValid a:Conflicted=True/HostnameConflict takeover:Conflicted=True/HostnameConflict")
	c.expect("ListenerSet team/far", "Accepted=False/NotAllowed")
	c.expect("Gateway gw", "http:Conflicted=False/NoConflicts")
	expectYAML(t, []any{c.gateway("gw").Status.AttachedListenerSets, len(c.service("gw").Spec.Ports), c.served("ListenerSet older"), c.served("ListenerSet newer")}, "[1, 3, a extra, '']")

	c.apply("Namespace team: metadata: {labels: {sets: allowed}}",
		"HTTPRoute team/r: spec: {parentRefs: [{kind: ListenerSet, name: far}, {name: gw, namespace: app, sectionName: b}]}")
	c.expect("HTTPRoute team/r", "far:Accepted=True/Accepted gw:Accepted=False/NoMatchingParent")
	c.remove("ListenerSet older")
	c.expect("ListenerSet newer", "a:Programmed=True/Programmed")
	c.remove("Gateway gw")
	c.expect("ListenerSet newer", "Programmed=Unknown/Pending")
	c.expect("HTTPRoute team/r", "far:Accepted=")
	if len(c.rows) > 0 || c.service("gw") != nil {
		t.Errorf("%d rows or the Service outlive the Gateway", len(c.rows))
	}
}

func TestTLSOptionsGetOneEvent(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith("{name: l, port: 443, protocol: TLS, tls: {mode: Passthrough, options: {example.com/ciphers: weak}}}"))
	if len(c.events) != 1 || !strings.Contains(c.events[0].Message, "example.com/ciphers") {
		t.Errorf("events are %v", c.events)
	}
}
