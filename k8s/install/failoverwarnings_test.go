package install

import (
	"fmt"
	"strings"
	"testing"
)

func TestUpgradeNamesServicesWithAFailoverOrder(t *testing.T) {
	const order, l7 = "causeway.io/failover: 'east,west'", ", service.cilium.io/lb-l7: enabled"
	for _, c := range []struct {
		annotations, installer string
		gateway                bool
		want                   string
	}{
		{order + l7, "0.5.0", false, "order: shop/pay."},
		{order, "0.5.0", true, "order: shop/pay (through routes)."},
		{order, "0.5.0", false, ""},
		{order + l7, "0.6.0", false, ""},
		{order + l7 + ", causeway.io/l7-outlier-failures: '0'", "0.5.0", false, ""},
	} {
		cluster := clusterOf(t, map[string]string{
			"services": `{apiVersion: v1, kind: ServiceList, items: [{metadata: {namespace: shop, name: pay, annotations: {` +
				c.annotations + "}}}]}",
			AgentName: fmt.Sprintf("{apiVersion: apps/v1, kind: DaemonSet, metadata: {annotations: {%s: '%s'}}}",
				annotationInstaller, c.installer),
		})
		has := Options{Namespace: "causeway", Gateway: Gateway{Enabled: c.gateway}}
		got := strings.Join(cluster.api.failoverWarnings(t.Context(), &has), "")
		if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
			t.Errorf("%+v: the warning is %q", c, got)
		}
	}
}
