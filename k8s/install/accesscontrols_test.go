package install

import (
	"strings"
	"testing"
)

func TestGatewayStaysWhileServicesAreRestricted(t *testing.T) {
	const named = "shop/pay port http (RoutePolicy shop/login)"
	for fields, rejected := range map[string]bool{"basicAuth: {secretRef: {name: users}}": true, "hsts: {}": false} {
		cluster := clusterOf(t, map[string]string{
			"routepolicies": `{apiVersion: causeway.io/v1, kind: RoutePolicyList, items: [{metadata: {namespace: shop,
				name: login}, spec: {targetRefs: [{kind: Service, name: pay}], ` + fields + "}}]}",
			"services": `{apiVersion: v1, kind: ServiceList, items: [{spec: {ports: [{name: http, port: 80}]},
				metadata: {namespace: shop, name: pay}}]}`,
		})
		has := Options{Namespace: "causeway", Gateway: Gateway{Enabled: true}}

		err := cluster.api.checkGatewayRemoval(t.Context(), has, Options{})
		if (err != nil) != rejected || (err != nil && !strings.Contains(err.Error(), named)) {
			t.Errorf("%s: removing the gateway: %v", fields, err)
		}
	}
}
