package skew06

import (
	"encoding/json"
	"net/netip"
	"testing"

	"causeway/identity"
	"causeway/k8s/install/options"
	"causeway/observe/api"
)

func TestUpgradeNamesPoliciesThatLeaveThePlugin(t *testing.T) {
	const cilium = "[{metadata: {name: cilium, namespace: kube-system}}]"
	for _, c := range []struct{ tier, action, daemons, want, tunnel string }{
		{"Admin", "Deny", "", "lock will be enforced inside the cluster too, and", "open the VXLAN port 4789/udp"},
		{"Baseline", "Deny", "", "unless the CNI plugin is Calico", "open the VXLAN port"},
		{"Admin", "Accept", "", "", ""},
		{"Admin", "Deny", cilium, "", ""},
	} {
		cluster := finderOf(t, map[string]string{
			"daemonsets": c.daemons,
			"clusternetworkpolicies": `[{apiVersion: policy.networking.k8s.io/v1alpha2, kind: ClusterNetworkPolicy,
				metadata: {name: lock}, spec: {tier: ` + c.tier + `, priority: 1, subject: {namespaces: {}},
				ingress: [{action: ` + c.action + `, from: [{namespaces: {}}]}]}}]`,
		})
		lines, err := cluster.chainedClosures(t.Context(), options.Options{Mode: options.ModeChained}, nil)
		enforced := min(len(lines), 1)
		wantOneLine(t, c.tier+" "+c.action+" "+c.daemons, lines[:enforced], err, c.want)
		wantOneLine(t, c.tier+" "+c.action+" "+c.daemons, lines[enforced:], err, c.tunnel)

		lines, err = cluster.chainedClosures(t.Context(), options.Options{}, nil)
		wantOneLine(t, "without a primary plugin", lines, err, "")
	}
}

func TestUpgradeNamesScopedPeersWithRealIPs(t *testing.T) {
	unscoped := api.Peer{Name: "north", RealCIDRs: []netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}}
	west := unscoped
	west.Name = "west"
	if err := json.Unmarshal([]byte(`{"export": ["shop"]}`), &west.Scope); err != nil {
		t.Fatal(err)
	}
	edge := west
	edge.Name = "edge"
	edge.Path = identity.PathTransit

	lines, err := finderOf(t, nil).chainedClosures(t.Context(), options.Options{Mode: options.ModeChained}, []api.Peer{unscoped, west, edge})
	wantOneLine(t, "three peers", lines, err, "does, west will no longer")
}

func TestUpgradeNamesTheTunnelThatDenyRulesNeed(t *testing.T) {
	for rules, want := range map[string]string{
		"ingressDeny: [{fromEntities: [world]}]":                  "open the VXLAN port 4790/udp",
		"egressDeny: [{toEndpoints: [{matchLabels: {app: db}}]}]": "open the VXLAN port 4790/udp",
		"egressDeny: [{toCIDR: [192.0.2.0/24]}]":                  "",
		"ingress: [{fromEntities: [world]}]":                      "",
	} {
		lines, err := finderWithDenial(t, rules).chainedClosures(t.Context(), options.Options{Mode: options.ModeChained, VXLANPort: 4790}, nil)
		wantOneLine(t, rules, lines, err, want)
	}
}
