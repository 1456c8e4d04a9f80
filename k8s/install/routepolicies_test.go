package install

import (
	"context"
	"log/slog"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv"
	"causeway/internal/kinds"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/progress"
	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

// The API server accepts the CRD, the manual's policies and the controller's
// statuses, with the controller's permissions.
func TestRoutePolicyResource(t *testing.T) {
	testenv.Release(t, testenv.Install)
	cp := startControlPlane(t)
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, err := Open(cp.admin)
	must(err)
	o := sample.Minimal()
	quiet := func(progress.Step) {}
	access, err := kube.Entries(slices.Concat([]runtime.Object{crds.OfKind(kinds.Named(routepolicy.Kind)).Unstructured}, controllerAccess(o)))
	must(err)
	must(c.api.Apply(ctx, access, false, false, quiet))
	create := func(text string, options metav1.CreateOptions) error {
		e := kube.Entry{Unstructured: &unstructured.Unstructured{}}
		must(yaml.Unmarshal([]byte(text), &e.Object))
		e.SetNamespace("default")
		_, err := c.api.Resource(e).Create(ctx, e.Unstructured, options)
		return err
	}
	policy := func(fields string) string {
		return "{apiVersion: causeway.io/v1, kind: RoutePolicy, metadata: {name: p}, spec: {" + fields + "}}"
	}
	dry := metav1.CreateOptions{DryRun: []string{metav1.DryRunAll}, FieldValidation: metav1.FieldValidationStrict}
	testenv.Eventually(t, "the CRD is served", func() bool { return create(policy(""), dry) == nil })

	page, err := os.ReadFile("../../docs/use/route-policy.md")
	must(err)
	for _, block := range regexp.MustCompile("(?s)```yaml\n(apiVersion: causeway.io.*?)```").FindAllStringSubmatch(string(page), -1) {
		must(create(block[1], dry))
	}
	for _, fields := range []string{
		"targetRefs: [{kind: TCPRoute, name: a}]", "sourceRanges: {allow: []}", "rateLimits: [{requests: 1, by: Header}]",
		"connectionLimit: {}", "jwt: {providers: [{issuer: a, audiences: [b], jwks: {}}]}",
		"jwt: {providers: [{issuer: a, jwks: {inline: c}}]}", "maxBodySize: 1Ti", "hsts: {maxage: 1h}",
		"externalAuth: {protocol: GRPC, backendRef: {name: a, port: 1}, http: {}}",
	} {
		if create(policy(fields), dry) == nil {
			t.Errorf("%s is accepted", fields)
		}
	}

	// A misspelled field must reach the controller, even from a lenient client.
	must(create("{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{name: http, port: 80}]}}", metav1.CreateOptions{}))
	must(create(policy(`targetRefs: [{kind: Service, name: web, sectionName: http}], maxBodySize: 5,
		sourceRanges: {deny: [10.0.0.1], alow: [10.0.0.0/8]}`), metav1.CreateOptions{}))
	client, err := objects.New(objects.Config{
		REST: cp.as("system:serviceaccount:" + o.Namespace + ":" + ControllerName), Gateway: true, Log: slog.New(slog.DiscardHandler),
	})
	must(err)
	watching, stop := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() { defer close(done); client.Run(watching) }()
	defer func() { stop(); <-done }()
	id := routing.ID{Kind: routepolicy.Kind, Namespace: "default", Name: "p"}
	testenv.Eventually(t, "the cache is complete", func() bool { return client.Problem() == nil && client.Get(id) != nil })
	statuses := func() []gateway.Object {
		translator := gateway.New(gateway.Config{})
		for _, object := range client.Follow().Take() {
			translator.Put(object)
		}
		return translator.Flush(time.Now()).Statuses
	}
	for _, object := range statuses() {
		must(client.PatchStatus(ctx, object))
	}
	testenv.Eventually(t, "the status is stored as it was written", func() bool { return len(statuses()) == 0 })
	status := client.Get(id).(*routepolicy.RoutePolicy).Status
	closed := meta.FindStatusCondition(status.Conditions, routepolicy.ConditionClosed)
	if closed == nil || !strings.Contains(closed.Message, "sourceRanges.alow") || closed.ObservedGeneration != 1 || len(status.Ancestors) != 1 {
		t.Errorf("the status is %+v", status)
	}

	crd := access[0]
	kept := c.uninstaller.KeepUsed(ctx, []kube.Entry{crd}, kube.OfKind(routepolicy.APIVersion, routepolicy.Kind), quiet)
	if len(kept) > 0 {
		t.Error("uninstall deletes the CRD, and the policy with it")
	}
	if uid, err := client.PolicyDefinition(ctx); uid == "" || err != nil {
		t.Errorf("the CRD has the UID %q: %v", uid, err)
	}
	must(c.api.Resource(crd).Delete(ctx, crd.GetName(), metav1.DeleteOptions{}))
	testenv.Eventually(t, "the policy is deleted", func() bool { return client.Get(id) == nil })
	gone := func() {
		t.Helper()
		if uid, err := client.PolicyDefinition(ctx); uid != "" || err != nil {
			t.Errorf("the deleted CRD has the UID %q: %v", uid, err)
		}
	}
	gone()
	must(c.api.Delete(ctx, crd, quiet))
	gone()
}
