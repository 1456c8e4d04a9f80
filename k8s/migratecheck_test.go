package k8s

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/client-go/rest"

	"causeway/internal/dev/testenv"
	"causeway/k8s/gatewaycheck"
	"causeway/k8s/migrate"
	"causeway/k8s/objects"
	"causeway/k8s/precheck"
)

// createAll creates the manifests in a text or in files, and rejects unknown fields.
func (s *apiServer) createAll(t *testing.T, text string, paths ...string) {
	t.Helper()
	if paths == nil {
		paths = []string{"-"}
	}
	in, err := precheck.Read(paths, strings.NewReader(text), precheck.Options{Relevant: regexp.MustCompile("")})
	if err != nil || in.Errors != nil {
		t.Fatal(err, in.Errors)
	}
	for _, it := range in.Items {
		var o metav1.PartialObjectMetadata
		_ = json.Unmarshal(it.JSON, &o)
		resource, _ := meta.UnsafeGuessKindToResource(schema.FromAPIVersionAndKind(it.APIVersion, it.Kind))
		root := strings.Replace("/apis/"+it.APIVersion, "/apis/v1", "/api/v1", 1)
		// A new CRD takes a moment to be served.
		testenv.Succeeds(t, "creating "+it.Kind+" "+o.Name, func() error {
			return s.client.CoreV1().RESTClient().Post().AbsPath(root).NamespaceIfScoped(o.Namespace, o.Namespace != "").
				Resource(resource.Resource).Param("fieldValidation", "Strict").
				SetHeader("Content-Type", "application/json").Body([]byte(it.JSON)).Do(t.Context()).Error()
		})
	}
}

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
	s := startAPIServer(t)
	reader := func(token string) *objects.Reader {
		r, err := objects.NewReader(&rest.Config{
			Host: "https://" + s.address, BearerToken: token, CAFile: s.file("ca.crt"),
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
	_, err = migrate.Cluster(t.Context(), reader(adminToken), migrate.Options{})
	expect(err, "found 0 ConfigMaps named cilium-config")

	s.createAll(t, "", cilium+"/pkg/k8s/apis/cilium.io/client/crds", "../internal/kinds/crds/peerings.yaml",
		testenv.PinnedModule(t, "metallb", "go.universe.tf/metallb")+"/config/crd/bases")
	s.createAll(t, string(chart)+`
---
{apiVersion: v1, kind: Namespace, metadata: {name: metallb-system}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: RoleBinding, metadata: {name: guest, namespace: kube-system},
  subjects: [{kind: User, name: guest}], roleRef: {kind: Role, name: cilium-config-agent}}`)
	s.createAll(t, "", manifests)

	got, err := migrate.Cluster(t.Context(), reader(adminToken), migrate.Options{})
	must(err)
	want, err := migrate.Files([]string{values, manifests}, nil, migrate.Options{})
	must(err)
	if !maps.Equal(got.Replace.Files, want.Replace.Files) || got.Errors != nil || got.Unknown != nil {
		t.Errorf("the cluster gives %v %v, and the files %v", got, got.Replace.Files, want.Replace.Files)
	}
	expect(got.Replace.Findings, "blocked Pod shop/web", "exposed NetworkPolicy shop/office")
	s.createAll(t, got.Replace.Files[migrate.MetalLB])
	s.createAll(t, got.Replace.Files[migrate.Peerings])

	got, err = migrate.Cluster(t.Context(), reader(guestToken), migrate.Options{Namespace: "kube-system"})
	must(err)
	expect(got.Errors, "ciliumnetworkpolicies: you may not list", "!ciliumbgppeeringpolicies")

	ingresses, err := gatewaycheck.Cluster(t.Context(), reader(adminToken), "shop")
	must(err)
	expect(ingresses.Objects[0].Findings, "closed", "isolated by NetworkPolicy shop/office")
}
