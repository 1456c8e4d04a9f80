package gateway

import (
	"fmt"
	"testing"
)

func TestGatewayCannotSkipAMeshRoutesAuthentication(t *testing.T) {
	c := newCluster(t, standalone, gatewayWith(httpListener), routeWith("HTTPRoute", toWeb),
		"HTTPRoute mesh: "+fmt.Sprintf(meshRoute, webRef))
	expectServed := func(when, route string, want bool) {
		t.Helper()
		if b := c.route("HTTPRoute " + route).Rules[0].Backends[0]; (b.Invalid == "") != want {
			t.Errorf("%s, route %s has the backend %s", when, route, encoded(b))
		}
	}

	c.apply(routePolicyOn("p", "HTTPRoute mesh", allowOffice))
	expectServed("with source ranges", "r", true)

	c.apply(routePolicyOn("p", "HTTPRoute mesh", needsToken))
	expectServed("with authentication", "r", false)
	expectServed("with authentication", "mesh", true)
	c.expectEnvoyEvent("HTTPRoute r", "InvalidBackend", "skip the authentication of HTTPRoute app/mesh")

	for _, target := range []string{"HTTPRoute r", "Gateway gw", "Service web http"} {
		c.apply(routePolicyOn("q", target, needsToken))
		expectServed("with authentication at "+target, "r", true)
	}
	c.remove("RoutePolicy q", "RoutePolicy p", "HTTPRoute mesh")
	expectServed("without the mesh route", "r", true)

	c.apply(envoyConfig("config", luaFilter))
	expectServed("with a closed Envoy configuration", "r", false)
}
