package e2e

import (
	"fmt"
	"maps"
	"slices"
)

// siteEnvoyConfig splits the requests for Service shop between two others.
func siteEnvoyConfig(namespace, filters string) string {
	return fmt.Sprintf(`{apiVersion: cilium.io/v2, kind: CiliumEnvoyConfig, metadata: {name: split}, spec: {
  services: [{name: shop}],
  resources: [
    {"@type": %[1]sconfig.listener.v3.Listener, name: shop, filter_chains: [{filters: [{name: manager, typed_config: {
      "@type": %[1]sextensions.filters.network.http_connection_manager.v3.HttpConnectionManager, stat_prefix: shop,
      http_filters: [%[3]s{name: router, typed_config: {"@type": %[1]sextensions.filters.http.router.v3.Router}}],
      route_config: {virtual_hosts: [{name: all, domains: ["*"], routes: [{match: {prefix: /who}, route: {
        prefix_rewrite: /hostname,
        weighted_clusters: {clusters: [{name: %[2]s/shop, weight: 1}, {name: %[2]s/global, weight: 1}]}}}]}]}}}]}]},
    {"@type": %[1]sconfig.cluster.v3.Cluster, name: %[2]s/shop, type: EDS},
    {"@type": %[1]sconfig.cluster.v3.Cluster, name: %[2]s/global, type: EDS}]}}`,
		"type.googleapis.com/envoy.", namespace, filters)
}

// envoyConfig splits a Service's requests between its own pod and a global
// Service's in west, and then closes it with a filter that is not supported.
func (s site) envoyConfig() {
	const (
		object   = "ciliumenvoyconfig/split"
		accepted = `.status.conditions[?(@.type=="Accepted")].reason`
		client   = `{apiVersion: v1, kind: Pod, metadata: {name: client}, spec: {terminationGracePeriodSeconds: 0,
  containers: [{name: client, image: "e2e-test-images/agnhost:2.53"}]}}`
		lua = `{name: lua, typed_config: {"@type": type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua}}, `
	)
	global := siteService("global", "global", `service.cilium.io/global: "true"`, "")
	s.create("west", sitePod("west", "global"), global)
	s.create("east", sitePod("east", "shop"), siteService("shop", "shop", "", ""), global, client,
		siteEnvoyConfig(s.namespace, ""))
	s.waitField(object, accepted, "Accepted")
	s.in("east", "wait", "--for=condition=Ready", "pod/client", inTime)
	s.eventually("the split", func() string {
		if got := s.answersAt("east", "http://shop/who", 10); !slices.Equal(slices.Sorted(maps.Keys(got)),
			[]string{"east", "west"}) {
			return fmt.Sprint("the responses are ", got)
		}
		return ""
	})

	s.create("east", siteEnvoyConfig(s.namespace, lua))
	s.waitField(object, accepted, "Closed")
	s.waitEvent("split", "Closed")
	s.gets("east", "http://shop/hostname", "503")
}
