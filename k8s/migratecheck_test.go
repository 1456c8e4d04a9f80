package k8s

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"k8s.io/client-go/rest"

	"causeway/internal/dev/testenv"
	"causeway/k8s/gatewaycheck"
	"causeway/k8s/internal/apitest"
	"causeway/k8s/manifestfile"
	"causeway/k8s/migrate"
	"causeway/k8s/objects"
)

// TestMigrateCheck reads Cilium's rendered chart and its resources from an API
// server, which then validates the translation against the real CRDs.
func TestMigrateCheck(t *testing.T) {
	testenv.Release(t, testenv.Migrate)
	const values, manifests = "migrate/testdata/values.yaml", "migrate/testdata/objects.yaml"
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	cilium := testenv.PinnedModule(t, "cilium", "github.com/cilium/cilium")
	chart, err := exec.CommandContext(t.Context(), testenv.Helm(t, 3), "template", "cilium",
		cilium+"/install/kubernetes/cilium", "--kube-version=1.34.0", "-n", "kube-system", "-f", values).Output()
	must(err)
	s := apitest.Start(t)
	reader := func(token string) *objects.Reader {
		r, err := objects.NewReader(&rest.Config{
			Host: "https://" + s.Address, BearerToken: token, CAFile: s.File("ca.crt"),
			WrapTransport: func(next http.RoundTripper) http.RoundTripper { return readOnly{t, next} },
		})
		must(err)
		return r
	}
	expect := func(got any, parts ...string) {
		t.Helper()
		for _, part := range parts {
			if part, absent := strings.CutPrefix(part, "!"); strings.Contains(fmt.Sprint(got), part) == absent {
				t.Errorf("want %q: %t, in %v", part, !absent, got)
			}
		}
	}
	_, err = migrate.Cluster(t.Context(), reader(apitest.AdminToken), migrate.Options{})
	expect(err, "found 0 ConfigMaps named cilium-config")

	s.CreateAll(t, "", cilium+"/pkg/k8s/apis/cilium.io/client/crds", "../internal/kinds/crds/peerings.yaml",
		testenv.PinnedModule(t, "metallb", "go.universe.tf/metallb")+"/config/crd/bases")
	s.CreateAll(t, string(chart)+`
---
{apiVersion: v1, kind: Namespace, metadata: {name: metallb-system}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: guest, namespace: kube-system},
  subjects: [{kind: User, name: guest}], roleRef: {kind: Role, name: cilium-config-agent}}`)
	s.CreateAll(t, "", manifests)

	got, err := migrate.Cluster(t.Context(), reader(apitest.AdminToken), migrate.Options{})
	must(err)
	want, err := migrate.Files(context.Background(), []string{values, manifests}, manifestfile.Options{}, migrate.Options{})
	must(err)
	if !maps.Equal(got.Replace.Files, want.Replace.Files) || got.Errors != nil || got.Unknown != nil {
		t.Errorf("the cluster gives %v %v, and the files %v", got, got.Replace.Files, want.Replace.Files)
	}
	expect(got.Replace.Findings, "blocked Pod shop/web", "exposed NetworkPolicy shop/office")
	s.CreateAll(t, got.Replace.Files[migrate.MetalLB])
	s.CreateAll(t, got.Replace.Files[migrate.Peerings])

	got, err = migrate.Cluster(t.Context(), reader(apitest.GuestToken), migrate.Options{Namespace: "kube-system"})
	must(err)
	expect(got.Errors, "ciliumnetworkpolicies: you may not list", "!ciliumbgppeeringpolicies")

	ingresses, err := gatewaycheck.Cluster(t.Context(), reader(apitest.AdminToken), "shop")
	must(err)
	expect(ingresses.Objects[0].Findings, "closed", "isolated by NetworkPolicy shop/office")
}
