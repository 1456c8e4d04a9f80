package policies

import (
	"net/netip"
	"testing"

	"causeway/identity"
	"causeway/k8s"
)

func TestDenialsThatMasqueradingBypasses(t *testing.T) {
	node := &identity.Node{
		Cluster: "west", Address: netip.MustParseAddr("172.18.0.21"),
		PodCIDRs: []netip.Prefix{netip.MustParsePrefix("10.245.0.0/24")},
	}
	const (
		west = "fromEndpoints: [{matchLabels: {app: a, io.cilium.k8s.policy.cluster: west}}]"
		east = "fromEndpoints: [{matchLabels: {app: a, io.cilium.k8s.policy.cluster: east}}]"
		one  = "toPorts: [{ports: [{port: '80'}]}]"
	)

	for rules, want := range map[string]bool{
		"ingressDeny: [{" + west + "}]":                                       true,
		"ingressDeny: [{" + east + "}]":                                       false,
		"ingress: [{" + west + "}]":                                           false,
		"ingressDeny: [{fromEntities: [all]}]":                                false,
		"ingressDeny: [{" + west + "}, {fromCIDR: [172.18.0.0/16]}]":          false,
		"ingressDeny: [{" + west + "}, {fromCIDR: [192.0.2.0/24]}]":           true,
		"ingressDeny: [{" + west + "}, {fromEntities: [world], " + one + "}]": true,
	} {
		text := "{apiVersion: cilium.io/v2, kind: CiliumNetworkPolicy, metadata: {name: a}, " +
			"spec: {endpointSelector: {}, " + rules + "}}"
		documents, err := k8s.ParsePolicies("east", "", []byte(text))
		if err != nil {
			t.Fatal(err)
		}

		rule := bypassedDenial(newEntry("east", documents[0], true).parsed, node)
		if (rule != "") != want {
			t.Errorf("%s: the bypassed rule is %q, want one: %t", rules, rule, want)
		}
	}
}
