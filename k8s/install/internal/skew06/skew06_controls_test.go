package skew06

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"causeway/k8s/install/internal/kubetest"
	"causeway/k8s/install/options"
	"causeway/k8s/rollback"
)

func TestControlsThat06Ignores(t *testing.T) {
	const named = "shop/pay port http (RoutePolicy shop/login)"
	cluster := finderOf(t, kubetest.RestrictedService("Service", kubetest.BasicAuth))

	for _, enabled := range []bool{false, true} {
		o := options.Options{Gateway: options.Gateway{Enabled: enabled}}
		lines, err := cluster.controlClosures(t.Context(), o)
		text := strings.Join(lines, "")
		if err != nil || strings.Contains(text, "without the gateway: "+named) == enabled ||
			!strings.Contains(text, "other Services and routes: "+named) {
			t.Errorf("gateway %t: an upgrade warns with %q, %v", enabled, lines, err)
		}

		var lost rollback.Losses
		err = cluster.AddControlLosses(t.Context(), o, &lost)
		if refused := len(lost) == 1 && lost[0].Fatal && lost[0].UsedBy() == named; err != nil || refused == enabled {
			t.Errorf("gateway %t: a rollback loses %+v, %v", enabled, lost, err)
		}
	}
}

func TestUpgradeNamesSettingsThatWillClose(t *testing.T) {
	cluster := finderOf(t, map[string]string{
		"routepolicies": `{apiVersion: causeway.io/v1, kind: RoutePolicyList, items: [
			{metadata: {namespace: shop, name: any}, spec: {jwt: {providers: [{issuer: a}]}}},
			{metadata: {namespace: shop, name: own}, spec: {jwt: {providers: [{issuer: a, audiences: [b]}]}}}]}`,
		"services": `{apiVersion: v1, kind: ServiceList, items: [
			{metadata: {namespace: shop, name: db, annotations: {service.cilium.io/global: "true", causeway.io/failovr: east}}},
			{metadata: {namespace: shop, name: edge, annotations: {service.cilium.io/node: edge}}},
			{metadata: {namespace: shop, name: iap, annotations: {cloud.google.com/backend-config: '{"default": "login"}'}}},
			{metadata: {namespace: shop, name: web, annotations: {service.cilium.io/global: "true", causeway.io/l7-timout: 1s,
				causeway.io/global-dns: "true"}}}]}`,
		"endpointslices": `{apiVersion: discovery.k8s.io/v1, kind: EndpointSliceList, items: [
			{metadata: {namespace: shop, name: old, annotations: {service.cilium.io/weight: "0"}}},
			{metadata: {namespace: shop, name: new, annotations: {service.cilium.io/weight: "70"}}}]}`,
		"ingresses": `{apiVersion: networking.k8s.io/v1, kind: IngressList, items: [
			{metadata: {namespace: shop, name: blog}, spec: {ingressClassName: causeway, defaultBackend: {}, rules: [{host: a}]}},
			{metadata: {namespace: shop, name: office, annotations: {k8s.apisix.apache.org/allowlist-source-range: 192.0.2.0/24}},
				spec: {ingressClassName: causeway, defaultBackend: {}}},
			{metadata: {namespace: shop, name: secure, annotations: {kubernetes.io/ingress.allow-http: "false"}},
				spec: {ingressClassName: causeway, defaultBackend: {}}},
			{metadata: {namespace: shop, name: admin}, spec: {ingressClassName: causeway, defaultBackend: {service: {name: iap}}}},
			{metadata: {namespace: shop, name: basic, annotations: {nginx.ingress.kubernetes.io/auth-type: basic, helm.sh/resource-policy: keep}},
				spec: {ingressClassName: causeway, defaultBackend: {service: {name: web}}}},
			{metadata: {namespace: shop, name: all}, spec: {ingressClassName: causeway, defaultBackend: {}}},
			{metadata: {namespace: shop, name: other}, spec: {ingressClassName: nginx, defaultBackend: {}, rules: [{host: a}]}}]}`,
	})

	audiences, audiencesErr := cluster.audienceClosures(t.Context())
	annotated, annotatedErr := cluster.annotationClosures(t.Context())
	ingresses, ingressesErr := cluster.ingressClosures(t.Context(), options.Options{Gateway: options.Gateway{Enabled: true}})

	names := regexp.MustCompile(`shop/\w+`).FindAllString(fmt.Sprint(audiences, annotated, ingresses), -1)
	if got := strings.Join(names, " "); got != "shop/any shop/db shop/edge shop/blog shop/office shop/secure shop/admin" {
		t.Errorf("it names %q: %v, %v, %v", got, audiencesErr, annotatedErr, ingressesErr)
	}

	if lines, err := cluster.sliceClosures(t.Context()); len(lines) != 1 || !strings.Contains(lines[0], "shop/old") {
		t.Errorf("of the EndpointSlices, it names %q: %v", lines, err)
	}
}

func TestUpgradeNamesPoliciesThatWillRestrictGateways(t *testing.T) {
	const head = "apiVersion: cilium.io/v2, kind: CiliumClusterwideNetworkPolicy"
	cluster := finderOf(t, map[string]string{"ciliumclusterwidenetworkpolicies": `{` + head + `List, items: [
		{` + head + `, metadata: {name: lockdown}, spec: {endpointSelector: {}, ingress: [{fromEntities: [cluster]}]}},
		{` + head + `, metadata: {name: dns}, spec: {endpointSelector: {}, egress: [{toEntities: [host]}]}},
		{` + head + `, metadata: {name: adds}, spec: {endpointSelector: {}, egress: [{}], enableDefaultDeny: {egress: false}}},
		{` + head + `, metadata: {name: pods}, spec: {endpointSelector: {matchLabels: {app: a}}, ingress: [{}]}}]}`})

	lines, err := cluster.gatewayPolicyClosures(t.Context(), options.Options{Gateway: options.Gateway{Enabled: true}})
	if len(lines) != 2 || !strings.Contains(lines[0], "lockdown will also restrict the clients") ||
		!strings.Contains(lines[1], "dns will also restrict which backends") {
		t.Errorf("got %q, %v", lines, err)
	}
}
