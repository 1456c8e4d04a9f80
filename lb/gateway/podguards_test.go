package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"causeway/lb/routing"
)

const (
	payService = `Service pay: spec: {selector: {app: pay}, ports: [{name: http, port: 80, targetPort: 8080},
		{name: admin, port: 81, targetPort: console}, {name: metrics, port: 9090}]}`
	needsToken = "jwt: {providers: [{issuer: a, audiences: [b], jwks: {url: 'https://a.example/keys'}}]}"
	scraper    = "directClients: [{namespaceSelector: {matchLabels: {team: ops}}}]"
)

func (c *cluster) podGuards() (all []routing.PodGuard) {
	for _, row := range c.rows {
		if row.Route != nil {
			all = append(all, row.Route.PodGuards...)
		}
	}
	return all
}

func TestAuthenticationGuardsThePods(t *testing.T) {
	const meshRoute = "HTTPRoute r: spec: {parentRefs: [{group: '', kind: Service, name: pay, port: 80}], rules: [{%s}]}"
	for name, test := range map[string]struct {
		manifests []string
		want      string // each guard's port and number of direct clients
	}{
		"a Service":        {[]string{routePolicyOn("p", "Service pay", needsToken)}, "8080:0 9090:0 console:0"},
		"a port":           {[]string{routePolicyOn("p", "Service pay admin", needsToken+", "+scraper)}, "console:1"},
		"source ranges":    {[]string{routePolicyOn("p", "Service pay", allowOffice)}, ""},
		"a missing Secret": {[]string{routePolicyOn("p", "Service pay http", needsUsers+", "+scraper)}, "8080:1"},
		"a typo":           {[]string{routePolicyOn("p", "Service pay http", "basicauth: {}")}, "8080:0"},
		"an invalid client": {
			[]string{routePolicyOn("p", "Service pay http", needsToken+", directClients: [{podSelecter: {}}]")}, "8080:0",
		},
		"a CIDR as a client": {
			[]string{routePolicyOn("p", "Service pay http", needsToken+", directClients: [{ipBlock: {cidr: '::/0'}}]")}, "8080:0",
		},
		"a mesh route": {
			[]string{fmt.Sprintf(meshRoute, ""), routePolicyOn("p", "HTTPRoute r", needsToken+", "+scraper)}, "8080:1",
		},
		"a filter, and the Service's list": {[]string{
			fmt.Sprintf(meshRoute, extensionRef("p")), routePolicyOn("p", "", needsToken+", "+scraper),
			routePolicyOn("q", "Service pay", scraper),
		}, "8080:2"},
	} {
		var got []string
		for _, g := range newCluster(t, standalone, append(test.manifests, payService)...).podGuards() {
			port := g.TargetName
			if port == "" {
				port = fmt.Sprint(g.Target)
			}
			got = append(got, fmt.Sprint(port, ":", len(g.Direct)))
		}

		slices.Sort(got)
		if strings.Join(got, " ") != test.want {
			t.Errorf("%s: got %v, want %s", name, got, test.want)
		}
	}
}

func TestSourceRangesThatNoProxySeesCloseThePods(t *testing.T) {
	headless := strings.Replace(payService, "spec: {", "spec: {clusterIP: None, ", 1)
	for _, service := range []string{headless, payService + ", metadata: {labels: {" + LabelServiceProxy + ": other}}"} {
		c := newCluster(t, standalone, service, routePolicyOn("p", "Service pay http", allowOffice))
		c.expect("RoutePolicy p", isClosed+" "+isEnforced)
		if guards := c.podGuards(); len(guards) != 1 || guards[0].Target != 8080 {
			t.Errorf("got the guards %v, want one for port 8080", guards)
		}

		c.apply(routePolicyOn("p", "Service pay http", allowOffice+", "+needsToken))
		c.expect("RoutePolicy p", notClosed+" "+isEnforced)
	}
}

func TestEnforcedWaitsForEveryNode(t *testing.T) {
	c := newCluster(t, Config{Chained: true, HasNodes: true}, payService, routePolicyOn("p", "Service pay http", needsToken))
	expect := func(want string) {
		t.Helper()
		c.settle()
		c.expect("RoutePolicy p", "Accepted=True/Accepted "+want)
	}
	applied := &routing.GuardReport{Guards: []string{c.podGuards()[0].Version()}}

	c.translator.SetGuardReport("node1", applied)
	c.translator.SetMember("node1", true)
	c.translator.SetMember("node2", true)
	expect(notEnforced)
	c.translator.SetGuardReport("node2", applied)
	expect(isEnforced)

	// The guards outlive an agent, and a new node starts no pod without them.
	c.translator.SetGuardReport("node1", nil)
	c.translator.SetMember("node3", true)
	expect(isEnforced)

	c.translator.SetGuardReport("node2", &routing.GuardReport{
		Guards: applied.Guards, Unguarded: map[string]string{applied.Guards[0]: "it is in the host network"},
	})
	expect(notEnforced)
	if text := encoded(c.conditions("RoutePolicy p")); !strings.Contains(text, "host network") {
		t.Errorf("the node's reason is missing: %s", text)
	}
	c.translator.SetMember("node2", false)
	expect(isEnforced)

	c.apply(strings.Replace(payService, "8080", "8081", 1))
	expect(notEnforced)
}

func TestAnotherNamespaceCannotBorrowAPassword(t *testing.T) {
	const route = "HTTPRoute team/r: spec: {parentRefs: [{group: '', kind: Service, namespace: app, name: pay, port: 80}], " +
		"rules: [{backendRefs: [{namespace: app, name: %s, port: 80}]}]}"
	c := newCluster(t, standalone, payService, fmt.Sprintf(route, "web"))
	c.expect("HTTPRoute team/r", "pay:ResolvedRefs=True/ResolvedRefs")

	c.apply(routePolicyOn("p", "Service pay http", needsToken))
	c.expect("HTTPRoute team/r", "pay:ResolvedRefs=False/RefNotPermitted")

	c.apply(fmt.Sprintf(route, "pay"))
	c.expect("HTTPRoute team/r", "pay:ResolvedRefs=True/ResolvedRefs")
}
