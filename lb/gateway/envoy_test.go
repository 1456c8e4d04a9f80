package gateway

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"causeway/lb/gateway/envoyconfig"
	"causeway/lb/routing"
)

const (
	envoyTypes = "type.googleapis.com/envoy."
	// denyAll is an access control that is served, and luaFilter one that is not.
	denyAll = `{name: rbac, typed_config: {"@type": ` + envoyTypes +
		"extensions.filters.http.rbac.v3.RBAC, rules: {}}}, "
	luaFilter = `{name: lua, typed_config: {"@type": ` + envoyTypes + "extensions.filters.http.lua.v3.Lua}}, "
	meshRoute = `spec: {parentRefs: [{group: "", kind: Service, namespace: app, name: web, port: 80}], rules: [{%s}]}`
)

// envoySpec redirects port 80 of Service app/web to a cluster.
func envoySpec(filters, cluster string) string {
	return fmt.Sprintf(`spec: {services: [{namespace: app, name: web, ports: [80]}], resources: [
		{"@type": %[1]sconfig.listener.v3.Listener, name: l, filter_chains: [{filters: [{typed_config: {
			"@type": %[1]sextensions.filters.network.http_connection_manager.v3.HttpConnectionManager,
			http_filters: [%[2]s{name: envoy.filters.http.router}],
			route_config: {virtual_hosts: [{domains: ["*"], routes: [{match: {prefix: /},
				route: {cluster: %[3]q}}]}]}}}]}]},
		{"@type": %[1]sconfig.cluster.v3.Cluster, name: %[3]q, type: EDS}]}`, envoyTypes, filters, cluster)
}

func envoyConfig(name, filters string) string {
	return "CiliumEnvoyConfig " + name + ": " + envoySpec(filters, "app/web:80")
}

// expectMeshRows checks the names of the rows that have a Service as a parent.
func (c *cluster) expectMeshRows(want ...string) {
	c.t.Helper()
	var got []string
	for key, row := range c.rows {
		if row.Route != nil && row.Route.InMesh() {
			got = append(got, key.ID.Name)
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		c.t.Errorf("the rows are %q, want %q", got, want)
	}
}

func (c *cluster) expectEnvoyEvent(name, reason, part string) {
	c.t.Helper()
	if !slices.ContainsFunc(c.events, func(e Event) bool {
		return idOf(e.Object) == named(name) && e.Reason == reason && strings.Contains(e.Message, part)
	}) {
		c.t.Errorf("%s has no Event %s with %q: %q", name, reason, part, c.translator.Warnings()[named(name)])
	}
}

func TestEnvoyStatus(t *testing.T) {
	const name = "CiliumEnvoyConfig config"
	c := newCluster(t, Config{}, envoyConfig("config", ""))
	c.expect(name, "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs")
	c.expectMeshRows("config")

	c.apply(strings.Replace(envoyConfig("config", ""), "type: EDS", "type: EDS, healthChecks: [{}]", 1))
	c.expect(name, "Accepted=True/Approximated")
	c.expectEnvoyEvent(name, "Approximated", "spec.resources[1].healthChecks: ")

	c.apply(strings.Replace(envoyConfig("config", ""), "type: EDS", "type: STATIC", 1))
	c.expect(name, "Accepted=False/Rejected ResolvedRefs=")
	c.expectEnvoyEvent(name, "Rejected", "spec.resources[1].type: ")
	c.expectMeshRows()

	c.apply(envoyConfig("config", luaFilter))
	c.expect(name, "Accepted=False/Closed")
	c.expectEnvoyEvent(name, "Closed", "spec.resources[0].filter_chains[0].filters[0].typed_config.http_filters[0]: ")
	c.expectMeshRows("config/closed")
	closed := c.row(routing.Routes, "CiliumEnvoyConfig app/config/closed").Route.Rules[0].Closed
	if !strings.Contains(closed.Reason, ".http_filters[0]: ") {
		t.Errorf("gateway list would not name the field: %s", closed.Reason)
	}

	c.apply(envoyConfig("config", ""))
	c.remove("Service web")
	c.expect(name, "Accepted=False/NoService ResolvedRefs=False/InvalidReference")
	c.apply(webService)
	c.expectMeshRows("config")
	c.remove(name)
	c.expectMeshRows()
	if _, known := c.translator.EnvoyReport(named(name)); known {
		t.Error("a deleted object has a report")
	}
}

func TestEnvoyReferenceGrants(t *testing.T) {
	const name = "CiliumEnvoyConfig config"
	grant := func(group string) string {
		return "ReferenceGrant other/grant: spec: {from: [{group: " + group +
			`, kind: CiliumEnvoyConfig, namespace: app}], to: [{group: "", kind: Service}]}`
	}
	c := newCluster(t, Config{}, "Service other/db: spec: {ports: [{port: 80}]}", name+": "+envoySpec("", "other/db"),
		grant("example.com"))
	c.expect(name, "ResolvedRefs=False/InvalidReference")
	if backend := c.row(routing.Routes, name).Route.Rules[0].Backends[0]; backend.Invalid == "" {
		t.Errorf("the backend is usable: %s", encoded(backend))
	}
	c.apply(grant("cilium.io"))
	c.expect(name, "ResolvedRefs=True/ResolvedRefs")

	c.remove(name, "ReferenceGrant other/grant")
	c.apply("CiliumClusterwideEnvoyConfig /all: " + envoySpec("", "other/db"))
	c.expect("CiliumClusterwideEnvoyConfig /all", "Accepted=True/Accepted ResolvedRefs=True/ResolvedRefs")
}

func TestEnvoyConflicts(t *testing.T) {
	const older, newer = "CiliumEnvoyConfig older", "CiliumEnvoyConfig newer"
	c := newCluster(t, Config{}, envoyConfig("older", ""), envoyConfig("newer", ""))
	c.expectMeshRows("older")
	c.expect(older, "Accepted=True/Accepted Conflicted=")
	c.expect(newer, "Accepted=False/Conflicted Conflicted=True/Conflicted")
	c.expectEnvoyEvent(newer, "Conflicted", "spec.services[0]: port 80 is configured by CiliumEnvoyConfig app/older")

	for _, filters := range []string{denyAll, luaFilter} {
		c.apply(envoyConfig("newer", filters))
		c.expectMeshRows("newer/closed")
		c.expect(older, "Accepted=False/Conflicted")
	}

	// An object that has no effect does not hold its port.
	c.apply(envoyConfig("newer", denyAll), strings.Replace(envoyConfig("older", ""), "type: EDS", "type: STATIC", 1))
	c.expectMeshRows("newer")
	c.expect(newer, "Accepted=True/Accepted Conflicted=")
}

func TestEnvoyAndMeshRoutes(t *testing.T) {
	const config, route, consumer = "CiliumEnvoyConfig config", "HTTPRoute route", "HTTPRoute other/consumer"
	plain := fmt.Sprintf(meshRoute, "backendRefs: [{namespace: app, name: web, port: 80}]")
	guarded := fmt.Sprintf(meshRoute, `backendRefs: [{namespace: app, name: web, port: 80}],
		filters: [{type: ExternalAuth,
		externalAuth: {protocol: HTTP, http: {}, backendRef: {namespace: app, name: web, port: 81}}}]`)

	c := newCluster(t, Config{}, route+": "+plain, envoyConfig("config", ""))
	c.expectMeshRows("route")
	c.expect(config, "Accepted=False/Conflicted")
	c.apply(envoyConfig("config", denyAll))
	c.expectMeshRows("config/closed")
	c.expect(route, "web:Accepted=False/Conflicted")
	c.remove(route)
	c.expectMeshRows("config")

	// Another namespace's route replaces routing, but never an access control.
	c.apply(consumer + ": " + plain)
	c.expectMeshRows("config")
	c.expect(consumer, "web:Accepted=False/NotAllowedByListeners")
	c.apply(envoyConfig("config", ""), consumer+": "+guarded)
	c.expectMeshRows("config", "consumer")

	c.apply(route + ": " + plain)
	c.expectMeshRows("config", "consumer")
	c.expect(route, "web:Accepted=False/Conflicted")
	c.expectEnvoyEvent(route, "Conflicted", "CiliumEnvoyConfig app/config")
	c.apply(route + ": " + guarded)
	c.expectMeshRows("config/closed")
	c.expect(config, "Accepted=False/Conflicted")
	c.remove(config)
	c.expectMeshRows("route")
}

func TestCiliumsEnvoyConfigsAreIgnored(t *testing.T) {
	owned := func(name, kind string) string {
		return envoyConfig(name, luaFilter) + ", metadata: {ownerReferences: [{kind: " + kind + ", name: x}]}"
	}
	c := newCluster(t, Config{}, envoyConfig("cilium-ingress", luaFilter), owned("cilium-envoy-lb-web", "Service"),
		owned("cilium-gateway-x", "Gateway"), owned("cilium-ingress-app-x", "Ingress"))
	c.expectMeshRows()
	c.expect("CiliumEnvoyConfig cilium-gateway-x", "Accepted=False/GeneratedByCilium")
	c.apply(owned("by-an-operator", "Service"))
	c.expectMeshRows("by-an-operator/closed")

	// In chained mode, only Causeway's CRD gives an object a status.
	const name = "CiliumEnvoyConfig config"
	c = newCluster(t, Config{Chained: true}, envoyConfig("config", denyAll))
	c.expectMeshRows()
	c.expect(name, "Accepted=")
	if report, _ := c.translator.EnvoyReport(named(name)); report.Verdict != envoyconfig.Ignored || len(c.events) > 0 {
		t.Errorf("beside Cilium, it %s with %d Events", report.Verdict, len(c.events))
	}
	c.apply(envoyConfig("config", denyAll) + ", status: {conditions: [{type: Accepted, status: Unknown}]}")
	c.expectMeshRows("config")
	c.expect(name, "Accepted=True/Accepted causeway.io/Enforced=False/CanBeBypassed")
	c.apply(envoyConfig("config", ""))
	c.expect(name, "causeway.io/Enforced=")
}

func TestEnvoyControlForAMissingPortClosesTheService(t *testing.T) {
	onTargetPort := func(filters string) string {
		return strings.Replace(envoyConfig("config", filters), "ports: [80]", "ports: [8080]", 1)
	}

	c := newCluster(t, Config{}, onTargetPort(""))
	c.expectMeshRows()

	c.apply(onTargetPort(denyAll))
	c.expect("CiliumEnvoyConfig config", "Accepted=False/Closed")
	c.expectMeshRows("config/closed")
}
