package install

import (
	"context"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/rest"

	"causeway/clustermesh/table"
	"causeway/internal/dev/testenv"
	"causeway/k8s"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/detect"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/progress"
	"causeway/k8s/relay"
	"causeway/k8s/watch"
	"causeway/lb"
)

func TestCRDLifecycle(t *testing.T) {
	testenv.Release(t, testenv.Install)
	cp, c := installed(t)
	t.Run("agents wait for absent CRDs without polling", func(t *testing.T) { testAbsentCRDs(t, cp, c) })

	const (
		kind    = "CustomResourceDefinition "
		queries = "agentqueries.causeway.io"
		unused  = "ciliumcidrgroups.cilium.io"
		inUse   = "ciliumclusterwidenetworkpolicies.cilium.io"
		foreign = "ciliumnetworkpolicies.cilium.io"
	)
	ctx := t.Context()
	resource := c.api.Resource(kube.OfKind("apiextensions.k8s.io/v1", "CustomResourceDefinition"))
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	all, err := crds.Shared()
	must(nil, err)
	for _, e := range all {
		e.SetAnnotations(map[string]string{"from": "an older release"})
		must(resource.Apply(ctx, e.GetName(), e.Unstructured, kube.ApplyOptions(false, false)))
		must(resource.Patch(ctx, e.GetName(), types.MergePatchType, []byte(`{"metadata":{"labels":{"app":"x"}}}`),
			metav1.PatchOptions{FieldManager: "argocd-controller"}))
	}
	must(resource.Patch(ctx, foreign, types.MergePatchType,
		[]byte(`{"spec":{"versions":[{"name":"v2","served":true,"storage":true,"schema":{"openAPIV3Schema":{"type":"object"}}}]}}`),
		metav1.PatchOptions{FieldManager: "cilium-operator"}))
	policy := kube.OfKind("cilium.io/v2", "CiliumClusterwideNetworkPolicy")
	policy.SetName("kept")
	policy.Object["spec"] = map[string]any{"endpointSelector": map[string]any{}, "ingress": []any{map[string]any{}}}
	must(c.api.Resource(policy).Create(ctx, policy.Unstructured, metav1.CreateOptions{}))

	var steps stepLog
	report := func(s progress.Step) { steps = append(steps, s) }
	expect := func(command string, want map[string]string) {
		t.Helper()
		for name, want := range want {
			if got := steps.of(kind + name); got != want {
				t.Errorf("%s: %s: %q, want %q", command, name, got, want)
			}
		}
		steps = nil
	}
	must(nil, c.Install(ctx, sample.Minimal(), Settings{Report: report}))
	expect("upgrade", map[string]string{queries: progress.Configured, unused: progress.Configured, foreign: progress.Left})

	text, err := c.CRDs(ctx, report)
	must(nil, err)
	for _, e := range all {
		if printed := strings.Contains(string(text), "name: "+e.GetName()); printed != (e.GetName() != foreign) {
			t.Errorf("crds: %s printed: %v", e, printed)
		}
	}
	expect("crds", map[string]string{foreign: progress.Left})

	must(nil, c.Uninstall(ctx, DefaultNamespace, false, report))
	if !slices.ContainsFunc(steps, func(s progress.Step) bool { return strings.Contains(s.Text, "kubectl delete crd "+inUse) }) {
		t.Errorf("no warning in %v", steps)
	}
	expect("uninstall", map[string]string{queries: progress.Deleted, unused: progress.Deleted, inUse: progress.Left, foreign: ""})
	must(c.api.Resource(policy).Get(ctx, "kept", metav1.GetOptions{}))
	must(resource.Get(ctx, foreign, metav1.GetOptions{}))
}

// testAbsentCRDs runs all of an agent's watchers under the installed RBAC rules.
func testAbsentCRDs(t *testing.T, cp *controlPlane, c *testClient) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	var lastMiss atomic.Pointer[time.Time]
	var watched sync.Map
	transport, err := rest.TransportFor(cp.as(agentUser))
	must(err)
	target, err := url.Parse(cp.admin.Host)
	must(err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = transport
	proxy.ModifyResponse = func(r *http.Response) error {
		switch r.StatusCode {
		case http.StatusOK:
			watched.Store(rightOf(r.Request), true)
		case http.StatusNotFound:
			lastMiss.Store(new(time.Now()))
		case http.StatusForbidden:
			t.Errorf("denied: %s", r.Request.URL)
		}
		return nil
	}
	front := httptest.NewServer(proxy)
	defer front.Close()
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	write(t, kubeconfig, []byte("current-context: c\nclusters: [{name: c, cluster: {server: '"+front.URL+
		"'}}]\ncontexts: [{name: c, context: {cluster: c}}]"))
	tables, err := table.NewTables()
	must(err)
	log := slog.New(slog.DiscardHandler)
	source, err := watch.Connect(k8s.Config{
		Kubeconfig: kubeconfig, Node: "node1", Cluster: "east", ClusterID: 1, Tables: tables,
		Refusals: table.NewRefusals(), Log: log,
	})
	must(err)
	policies, err := source.Policies()
	must(err)
	source.OnLocalRedirects(func([]lb.LocalRedirect) {})
	server, err := relay.NewServer(source.REST(), "node1", func() []string { return nil }, log)
	must(err)
	all, err := crds.Shared()
	must(err)

	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	for round := range 2 { // absent from the start, then deleted while watched
		for _, e := range all {
			must(c.api.Delete(ctx, e, func(progress.Step) {}))
		}
		if round == 0 {
			running.Go(func() { source.Run(ctx) })
			running.Go(func() { source.Multicluster(ctx, watch.MirrorConfig{}) })
			running.Go(func() { server.Run(ctx) })
		}
		lastMiss.Store(new(time.Now()))
		testenv.Within(t, 2*time.Minute, "ten seconds without a 404", func() bool {
			return policies.Listed() && time.Since(*lastMiss.Load()) > 10*time.Second
		})
		watched.Clear()
		must(c.api.Apply(ctx, all, false, false, func(progress.Step) {}))
		start := time.Now()
		for _, e := range all {
			resource, _, _ := strings.Cut(e.GetName(), ".")
			if resource == "controllercommands" || slices.Contains(detect.EnvoyResources, resource) { // Agents watch the latter only beside Cilium.
				continue
			}
			testenv.Within(t, 2*time.Minute, "a watch of "+resource,
				func() bool { _, ok := watched.Load("watch " + resource); return ok })
		}
		t.Logf("all kinds watched %s after their CRDs were applied", time.Since(start))
	}
}
