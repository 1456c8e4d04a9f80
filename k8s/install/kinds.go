package install

import (
	"maps"
	"slices"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"
	utilruntime "k8s.io/apimachinery/pkg/util/runtime"

	"causeway/internal/kinds"
	"causeway/k8s/install/internal/kube"
)

// ownedCRDs are ordinary objects of the installation, unlike the other CRDs: nobody
// else can own them, and their kinds can be applied right after a chart. They depend
// on no option, because turning that off would delete the users' objects.
func ownedCRDs() (crds []runtime.Object) {
	for _, k := range kinds.All.Where(kinds.Kind.Owned) {
		crds = append(crds, ownedCRD(k).Unstructured)
	}
	return crds
}

func ownedCRD(k kinds.Kind) kube.Entry {
	all, err := parseDefinitions(k.Definition())
	utilruntime.Must(err) // It is embedded.
	crd := all[0]
	merged := labels("")
	maps.Copy(merged, crd.GetLabels())
	crd.SetLabels(merged)
	crd.SetAnnotations(retainAnnotations())
	return crd
}

// watchRules let a user watch kinds, and patch the statuses that it writes.
func watchRules(user kinds.Users, all kinds.List) (rules []rbacv1.PolicyRule) {
	for ; len(all) > 0; all = all.NotIn(all[0].Group) {
		group := all[0].Group
		rules = append(rules, rule(group, all.In(group).Resources(""), "list", "watch"))
		if written := all.In(group).Where(func(k kinds.Kind) bool { return k.Status&user != 0 }); len(written) > 0 {
			rules = append(rules, rule(group, written.Resources("/status"), "patch"))
		}
	}
	return rules
}

// crdRules let a watcher wait for CRDs that are not installed. It reads an owned one
// to tell whether an object was deleted by itself, or with its CRD.
func crdRules(all kinds.List) []rbacv1.PolicyRule {
	allow := func(owned bool, verbs ...string) rbacv1.PolicyRule {
		names := all.Where(func(k kinds.Kind) bool { return k.Owned() == owned }).CRDNames()
		return named(rule("apiextensions.k8s.io", []string{"customresourcedefinitions"}, verbs...), names...)
	}
	// A rule without names would cover all CRDs.
	return slices.DeleteFunc([]rbacv1.PolicyRule{allow(true, "get", "watch"), allow(false, "watch")},
		func(r rbacv1.PolicyRule) bool { return len(r.ResourceNames) == 0 })
}
