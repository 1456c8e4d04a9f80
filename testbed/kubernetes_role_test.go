package testbed

import (
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"
	"k8s.io/component-helpers/auth/rbac/validation"
	"sigs.k8s.io/yaml"

	"causeway/k8s/install/rbac"
)

// An agent that cannot list a kind of policy starts no pod, so the test-bed would never get ready.
func TestAgentsHaveThePermissionsOfAnInstallation(t *testing.T) {
	first, _, _ := strings.Cut(kubernetesManifest, "\n---\n")
	var role rbacv1.ClusterRole
	if err := yaml.UnmarshalStrict([]byte(first), &role); err != nil {
		t.Fatal(err)
	}

	_, missing := validation.Covers(role.Rules, rbac.Agent())
	for _, rule := range missing {
		t.Errorf("kubernetes.yaml lacks %s on %s in the group %q", rule.Verbs, rule.Resources, rule.APIGroups)
	}
}
