package gateway

import "testing"

func TestUnusableListenerKeepsItsClientsFromTheWildcard(t *testing.T) {
	admin := httpsListener("admin", "admin.a.com", "admin")
	wildcard := httpsListener("any", "*.a.com", "any")
	c := newCluster(t, standalone, tlsSecret(t, "admin"), tlsSecret(t, "any"), gatewayWith(admin+","+wildcard),
		routePolicyOn("p", "Gateway gw admin", allowOffice))
	c.expectListeners("Gateway gw", "admin=sources, any=")

	c.remove("Secret admin")
	c.expectListeners("Gateway gw", "admin=respond, any=")
	c.expect("RoutePolicy p", isClosed)

	c.apply(tlsSecret(t, "admin"), gatewayWith(admin+","+wildcard+","+httpsListener("twin", "admin.a.com", "any")))
	c.expectListeners("Gateway gw", "admin=respond, any=")

	// Without an access control, the wildcard may stand in.
	c.remove("RoutePolicy p")
	c.expectListeners("Gateway gw", "any=")
}

func TestLoserOfAConflictLeavesTheHostnameToTheWinner(t *testing.T) {
	admin := httpsListener("admin", "admin.a.com", "a")
	wildcard := httpsListener("any", "*.a.com", "a")
	c := newCluster(t, standalone, tlsSecret(t, "a"), gatewayWith(admin+","+wildcard, "allowedListeners: {namespaces: {from: All}}"),
		setWith("s", admin), routePolicyOn("p", "ListenerSet s", allowOffice))

	c.expectListeners("Gateway gw", "admin=, any=")
	c.expectListeners("ListenerSet s", "")
}

func TestListenerThatCannotRestrictClientsIsNotServed(t *testing.T) {
	const validation = "{validation: {caCertificateRefs: [{group: '', kind: ConfigMap, name: ca}]}}"
	c := newCluster(t, standalone, tlsSecret(t, "a"), caConfigMap(t, "ca"))
	for _, tc := range []struct{ options, frontend, want string }{
		{"", "default: " + validation, "l"},
		{"", "default: {}, perPort: [{port: 443, tls: " + validation + "}]", ""},
		{"a.com/min-version: '1.2'", "default: {}", "l"},
		{"a.com/min-version: TLSv1_3", "default: {}", ""},
		{"gateway.istio.io/tls-terminate-mode: MUTUAL", "default: {}", ""},
	} {
		c.apply(gatewayWith("{name: l, port: 443, protocol: TLS, tls: {certificateRefs: [{name: a}], options: {"+tc.options+"}}}",
			"tls: {frontend: {"+tc.frontend+"}}"))
		if got := c.served("Gateway gw"); got != tc.want {
			t.Errorf("%+v: the served listeners are %q", tc, got)
		}
	}
}
