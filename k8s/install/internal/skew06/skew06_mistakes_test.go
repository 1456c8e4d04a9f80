package skew06

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
	"causeway/observe/api"
)

func TestUpgradeNamesMistakesThatWillClose(t *testing.T) {
	const (
		strict  = `service.cilium.io/global: "true", causeway.io/failover-strict: "true", causeway.io/failover: `
		ingress = `spec: {ingressClassName: causeway, rules: [{host: a, http: {paths: [{pathType: ImplementationSpecific, path: `
		cluster = `{"@type": type.googleapis.com/envoy.config.cluster.v3.Cluster, name: shop/pay, unknown: 1`
		refused = `status: {conditions: [{type: Accepted, status: "False", reason: Rejected}]}`
	)
	finder := finderOf(t, map[string]string{
		"services": `{apiVersion: v1, kind: ServiceList, items: [
			{metadata: {namespace: shop, name: pay}, spec: {ports: [{name: http, port: 80}]}},
			{metadata: {namespace: shop, name: typo, annotations: {` + strict + `"wets,east"}}},
			{metadata: {namespace: shop, name: right, annotations: {` + strict + `"west,east"}}},
			{metadata: {namespace: shop, name: gone, annotations: {` + strict + `"north,east"}}}]}`,
		"ingresses": `{apiVersion: networking.k8s.io/v1, kind: IngressList, items: [
			{metadata: {namespace: shop, name: invalid}, ` + ingress + `"/api/(?!v1)"}]}}]}},
			{metadata: {namespace: shop, name: valid}, ` + ingress + `"/api/(v1|v2)"}]}}]}}]}`,
		"ciliumenvoyconfigs": `{apiVersion: cilium.io/v2, kind: CiliumEnvoyConfigList, items: [
			{metadata: {namespace: shop, name: tls}, ` + refused + `,
				spec: {services: [{name: pay}], resources: [` + cluster + `, transport_socket: {name: envoy.transport_sockets.tls}}]}},
			{metadata: {namespace: shop, name: plain}, ` + refused + `,
				spec: {services: [{name: pay}], resources: [` + cluster + `}]}}]}`,
	})

	o := options.Options{Gateway: options.Gateway{Enabled: true}}
	mesh := MeshState{Status: &api.Status{Cluster: "east"}, Peers: []api.Peer{{Name: "west"}}}
	primaries, primariesErr := finder.primaryClosures(t.Context(), mesh)
	ingresses, ingressesErr := finder.ingressClosures(t.Context(), o)
	controls, controlsErr := finder.controlClosures(t.Context(), o)

	all := fmt.Sprint(primaries, ingresses, controls)
	names := regexp.MustCompile(`shop/\w+ will`).FindAllString(all, -1)
	if got := strings.Join(names, ", "); got != "shop/typo will, shop/invalid will, shop/tls will" {
		t.Errorf("it prints %s: %v, %v, %v", all, primariesErr, ingressesErr, controlsErr)
	}
}

func TestUpgradeNamesSourceRangesOfAHeadlessService(t *testing.T) {
	objects := kubetest.RestrictedService("Service", "sourceRanges: {allow: [192.0.2.0/24]}")
	objects["services"] = strings.Replace(objects["services"], "spec: {", "spec: {clusterIP: None, selector: {app: pay}, ", 1)

	lines, err := finderOf(t, objects).controlClosures(t.Context(), options.Options{Gateway: options.Gateway{Enabled: true}})
	if len(lines) != 1 || !strings.Contains(lines[0], "shop/pay port http (RoutePolicy shop/login)") {
		t.Errorf("it prints %q: %v", lines, err)
	}
}
