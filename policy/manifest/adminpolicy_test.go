package manifest

import (
	"fmt"
	"slices"
	"testing"

	"sigs.k8s.io/yaml"

	"causeway/identity"
	"causeway/policy"
)

func TestAdminNetworkPoliciesAreEnforced(t *testing.T) {
	const deny, allow = "{action: Deny, from: [{namespaces: {}}]", "{action: Allow, from: [{namespaces: {}}]"
	for _, c := range []struct {
		cluster, rules, open string
		invalid              bool
	}{
		{"east", deny + "}", "[]", false},
		{"west", deny + "}", "[]", false},
		{"east", allow + ", ports: [{portNumber: {protocol: TCP, port: 80}}]}, " + deny + "}", "[80]", false},
		{"west", deny + ", ports: [{portRange: {start: 81, end: 90}}]}", "[80 443]", false},
		{"east", deny + ", ports: [{portNumber: {protocol: UDP, port: 80}}]}", "[80 81 443]", false},
		{"east", deny + ", ports: [{portNumbr: {port: 80}}]}", "[]", true},
	} {
		for _, kind := range []string{policy.KindAdmin, policy.KindBaselineAdmin} {
			var spec any
			if err := yaml.Unmarshal([]byte("{subject: {namespaces: {}}, ingress: ["+c.rules+"]}"), &spec); err != nil {
				t.Fatal(err)
			}

			i := slices.IndexFunc(PluginTypes, func(t PluginType) bool { return t.Kind == kind })
			d := PluginTypes[i].Read("east", "", "default", spec)
			p, err := Parse(&d)

			labels := map[string]string{identity.NamespaceLabel: "shop"}
			open := slices.DeleteFunc([]uint16{80, 81, 443}, func(port uint16) bool {
				return !policy.Decide([]*policy.Policy{p}, policy.Ingress, &policy.Connection{
					From: policy.End{Kind: policy.Pod, Cluster: c.cluster, Labels: labels},
					To:   policy.End{Kind: policy.Pod, Cluster: "east", Labels: labels}, Protocol: policy.TCP, Port: port,
				}).Allowed
			})
			if fmt.Sprint(open) != c.open || (err != nil) != c.invalid {
				t.Errorf("%s %+v: the open ports are %v, with the error %v", kind, c, open, err)
			}
		}
	}
}
