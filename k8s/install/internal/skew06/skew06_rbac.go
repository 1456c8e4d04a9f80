package skew06

import (
	discoveryv1 "k8s.io/api/discovery/v1"
	rbacv1 "k8s.io/api/rbac/v1"

	"causeway/internal/kinds"
	"causeway/k8s/install/rbac"
	"causeway/k8s/internal/peerings"
	policykinds "causeway/policy/manifest"
)

// Rules let the setup Job use a [Finder].
func Rules() []rbacv1.PolicyRule {
	rules := []rbacv1.PolicyRule{
		rbac.Rule("", []string{"namespaces"}, "list"), rbac.Rule(discoveryv1.GroupName, []string{"endpointslices"}, "list"),
	}
	for _, k := range append(kinds.For(kinds.Policy), kinds.Named(peerings.Kind)) {
		rules = append(rules, rbac.Rule(k.Group, []string{k.Resource}, "list"))
	}

	var crds []string
	for _, t := range policykinds.PluginTypes {
		rules = append(rules, rbac.Rule(t.Group, []string{t.Resource}, "list"))
		if t.Aggregated {
			crds = append(crds, t.CRDName())
		}
	}
	return append(rules, rbac.Named(rbac.Rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, "get"), crds...))
}
