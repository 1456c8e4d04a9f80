package install

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"sigs.k8s.io/yaml"

	"causeway/clustermesh/table"
	"causeway/internal/dev/testenv"
	"causeway/k8s"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/internal/skew06"
	"causeway/k8s/install/options"
	"causeway/k8s/install/progress"
	"causeway/k8s/watch"
	policykinds "causeway/policy/manifest"
)

func TestChainedCluster(t *testing.T) {
	testenv.Release(t, testenv.Install)
	cp := startControlPlane(t)
	c, err := openTest(cp.admin)
	if err != nil {
		t.Fatal(err)
	}
	o := sample.Minimal()
	o.Mode = options.ModeChained
	o.Agent.NodeSelector = map[string]string{"agent": "yes"}
	if err := c.Install(t.Context(), o, Settings{Report: func(progress.Step) {}}); err != nil {
		t.Fatal(err)
	}

	t.Run("plugin policies", func(t *testing.T) { testPluginPolicies(t, cp, c, o) })
	t.Run("new nodes", func(t *testing.T) { testNewNodes(t, cp, c) })
}

// testPluginPolicies runs an agent's watches under the installed RBAC rules.
func testPluginPolicies(t *testing.T, cp *controlPlane, c *testClient, o options.Options) {
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	create := func(group, version, resource, text string) {
		t.Helper()
		var object unstructured.Unstructured
		must(yaml.Unmarshal([]byte(text), &object))
		client := c.api.Dynamic.Resource(schema.GroupVersionResource{Group: group, Version: version, Resource: resource})
		testenv.Within(t, 2*time.Minute, "the creation of "+text, func() bool {
			_, err := client.Namespace(object.GetNamespace()).Create(t.Context(), &object, metav1.CreateOptions{})
			return err == nil
		})
	}

	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	write(t, kubeconfig, fmt.Appendf(nil, "current-context: c\ncontexts: [{name: c, context: {cluster: c, user: c}}]\n"+
		"clusters: [{name: c, cluster: {server: %q, insecure-skip-tls-verify: true}}]\nusers: [{name: c, user: {token: %s, as: %q}}]",
		cp.admin.Host, cp.admin.BearerToken, agentUser))
	tables, err := table.NewTables()
	must(err)
	source, err := watch.Connect(k8s.Config{
		Kubeconfig: kubeconfig, Node: "node1", Cluster: "east", ClusterID: 1, Tables: tables,
		Refusals: table.NewRefusals(), Log: slog.New(slog.DiscardHandler),
	})
	must(err)
	policies, err := source.Policies()
	must(err)
	policies.WatchPlugins()

	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stop()
	running.Go(func() { source.Run(ctx) })
	testenv.Within(t, 2*time.Minute, "policies are listed without the plugins' CRDs", policies.Listed)

	var want []string
	for _, kind := range policykinds.PluginTypes {
		name, _, _ := strings.Cut(kind.Kind, ".")
		scope := "Cluster"
		namespace := ""
		path := "closed"
		if kind.Namespaced {
			scope = "Namespaced"
			namespace = "default"
			path = "default/closed"
		}
		// The API server requires the annotation for the groups under k8s.io.
		create("apiextensions.k8s.io", "v1", "customresourcedefinitions", fmt.Sprintf(
			`{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition,
  metadata: {name: %s, annotations: {api-approved.kubernetes.io: unapproved}},
  spec: {group: %s, scope: %s, names: {kind: %s, plural: %s}, versions: [{name: %s, served: true, storage: true,
  schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}`,
			kind.CRDName(), kind.Group, scope, name, kind.Resource, kind.Versions[0]))
		create(kind.Group, kind.Versions[0], kind.Resource, fmt.Sprintf(
			`{apiVersion: %s/%s, kind: %s, metadata: {name: closed, namespace: %q}, spec: {ingress: [{}]}}`,
			kind.Group, kind.Versions[0], name, namespace))
		want = append(want, kind.Kind+" "+path)
	}
	create("crd.projectcalico.org", "v1", "globalnetworkpolicies",
		`{apiVersion: crd.projectcalico.org/v1, kind: GlobalNetworkPolicy, metadata: {name: hosts}, spec: {preDNAT: true}}`)

	testenv.Within(t, 2*time.Minute, "the agent has the policies", func() bool {
		var got []string
		for d := range tables.Documents.Objects(tables.DB.ReadTxn()) {
			if d.OfPlugin() && len(d.Body) > 0 {
				got = append(got, d.Ref.String())
			}
		}
		behind, err := policies.IsBehind(ctx)
		slices.Sort(got)
		return err == nil && !behind && slices.Equal(got, slices.Sorted(slices.Values(want)))
	})
	must(policies.Await(ctx, "default", true))

	closures, err := skew06.NewFinder(c.api).PluginPolicyClosures(ctx, o)
	must(err)
	if !slices.EqualFunc(closures, want, strings.HasPrefix) {
		t.Errorf("the closures are %q, want %q", closures, want)
	}
}
