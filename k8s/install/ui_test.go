package install

import (
	"slices"
	"strings"
	"testing"

	rbacv1 "k8s.io/api/rbac/v1"

	"causeway/k8s/install/internal/jsontree"
	"causeway/k8s/install/internal/sample"
)

func TestUIIsClosedAndReadOnlyByDefault(t *testing.T) {
	o := sample.Minimal()
	o.UI.Enabled = true
	policy := jsontree.Text(render(t, o)["NetworkPolicy "+o.Namespace+"/"+UIName])
	if !strings.Contains(policy, `"policyTypes":["Ingress"]`) || strings.Contains(policy, `"ingress"`) {
		t.Errorf("the NetworkPolicy admits something: %s", policy)
	}
	var rights []string
	for _, r := range objectOf[rbacv1.ClusterRole](t, o, "ClusterRole", UIName).Rules {
		rights = append(rights, strings.Join(slices.Concat(r.Verbs, r.Resources), " "))
	}
	want := []string{"create tokenreviews", "create subjectaccessreviews", "list namespaces", "get certificatesigningrequests"}
	if !slices.Equal(rights, want) {
		t.Errorf("the UI may %q", rights)
	}
}
