package rbac_test

import (
	"slices"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"

	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/rbac"
)

func TestOnlyTheGatewayListsSecrets(t *testing.T) {
	getsOnly := func(rule rbacv1.PolicyRule) bool { return slices.Equal(rule.Verbs, []string{"get"}) }
	for _, rule := range slices.Concat(rbac.Agent(), slices.DeleteFunc(rbac.Controller(false), getsOnly)) {
		if slices.Contains(rule.Resources, "secrets") || slices.Contains(rule.Resources, "*") {
			t.Errorf("%v", rule)
		}
	}
}

func TestRulesNameTheEmbeddedCRDs(t *testing.T) {
	all, err := kube.ParseDocuments(crds.Gateway())
	if err != nil {
		t.Fatal(err)
	}
	var names []string
	for _, e := range all {
		names = append(names, e.GetName())
	}
	if want := slices.Sorted(slices.Values(rbac.GatewayCRDNames())); !slices.Equal(names, want) {
		t.Errorf("embedded %q, want %q", names, want)
	}
}
