package install

import (
	"fmt"
	"strings"
	"testing"
)

func TestUpgradeNamesPoliciesThatSelectAPeersZone(t *testing.T) {
	const zone, cluster = "topology.kubernetes.io/zone: a", ", io.cilium.k8s.policy.cluster: "
	for _, c := range []struct {
		labels, installer string
		named             bool
	}{
		{zone + cluster + "west", "0.5.0", true},
		{zone + cluster + "west", "0.6.0", false},
		{zone + cluster + "east", "0.5.0", false},
		{zone, "0.5.0", false},
		{"app: a" + cluster + "west", "0.5.0", false},
	} {
		east := clusterOf(t, map[string]string{
			"networkpolicies": `[{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {namespace: shop, name: pay},
				spec: {ingress: [{from: [{podSelector: {matchLabels: {` + c.labels + `}}}]}]}}]`,
			AgentName: fmt.Sprintf("{apiVersion: apps/v1, kind: DaemonSet, metadata: {annotations: {%s: '%s'}}}",
				annotationInstaller, c.installer),
		})
		got := strings.Join(east.api.placementWarnings(t.Context(), &Options{Namespace: "causeway", ClusterName: "east"}), "")
		if c.named != (got != "") || c.named != strings.Contains(got, "zones: NetworkPolicy shop/pay.") {
			t.Errorf("%+v: the warning is %q", c, got)
		}
	}
}
