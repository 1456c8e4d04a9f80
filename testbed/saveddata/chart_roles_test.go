package saveddata

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/apimachinery/pkg/runtime"
)

// The kinds that can protect a Service are read in every installation.
const serviceControls = `(routepolicies|backendtlspolicies|referencegrants|serviceimports|cilium(envoy|clusterwideenvoy|node)configs)`

// addedPermissions has what a component may do beyond the last release's, as "VERB RESOURCE NAME".
// Rules may move between its cluster roles, whose names all start with the key.
var addedPermissions = map[string]*regexp.Regexp{
	"ClusterRole /causeway-controller": regexp.MustCompile(`^((list|watch) ` + serviceControls + ` |patch ` + serviceControls +
		`/status |(get|watch) customresourcedefinitions ` + serviceControls + `\..*|get (secrets|configmaps) )$`),
	"ClusterRole /causeway-agent": regexp.MustCompile(`^((list|watch) cilium(envoy|clusterwideenvoy|node)configs |` +
		`watch customresourcedefinitions cilium(envoy|clusterwideenvoy|node)configs\..*)$`),
}

// compareRoles checks the rules of those roles, and removes them from both sets of objects.
func compareRoles(t *testing.T, saved, now Objects) {
	for prefix, added := range addedPermissions {
		had := takePermissions(t, saved, prefix)
		has := takePermissions(t, now, prefix)
		for _, p := range slices.Sorted(maps.Keys(has)) {
			if !had[p] && !added.MatchString(p) {
				t.Errorf("%s has gained %q; if that is intended, add it to addedPermissions", prefix, p)
			}
		}
		for _, p := range slices.Sorted(maps.Keys(had)) {
			if !has[p] {
				t.Errorf("%s has lost %q; if that is intended, add it to intendedChanges", prefix, p)
			}
		}
	}
}

func takePermissions(t *testing.T, objects Objects, prefix string) map[string]bool {
	all := map[string]bool{}
	for name, object := range objects {
		if !strings.HasPrefix(name, prefix) {
			continue
		}

		var role rbacv1.ClusterRole
		check(t, runtime.DefaultUnstructuredConverter.FromUnstructured(object, &role))
		delete(object, "rules")
		for _, rule := range role.Rules {
			addPermissions(all, rule)
		}
	}
	return all
}

func addPermissions(all map[string]bool, rule rbacv1.PolicyRule) {
	names := rule.ResourceNames
	if len(names) == 0 {
		names = []string{""}
	}

	for _, verb := range rule.Verbs {
		for _, resource := range slices.Concat(rule.Resources, rule.NonResourceURLs) {
			for _, name := range names {
				all[verb+" "+resource+" "+name] = true
			}
		}
	}
}
