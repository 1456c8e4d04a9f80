package install

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"k8s.io/apimachinery/pkg/api/meta"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	gatewayv1 "sigs.k8s.io/gateway-api/apis/v1"
	"sigs.k8s.io/yaml"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/chart"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/internal/naming"
	"causeway/k8s/install/internal/sample"
	"causeway/k8s/install/progress"
	"causeway/k8s/objects"
	"causeway/lb/gateway"
	"causeway/lb/routing"
)

// newerListenerFields are a filter like that of Gateway API 1.7, and a field that the API
// server adds to every listener.
const newerListenerFields = `
filters: {type: object, properties: {requests: {type: array, items: {type: object, properties: {type: {type: string}}}}}}
audience: {type: string, default: Everyone}`

const newerGateway = `{apiVersion: gateway.networking.k8s.io/v1, kind: Gateway, metadata: {name: edge, namespace: default},
  spec: {gatewayClassName: causeway, listeners: [
    {name: open, port: 80, protocol: HTTP},
    {name: filtered, port: 80, protocol: HTTP, hostname: admin.test, filters: {requests: [{type: ExternalAuth}]}},
    {name: narrowed, port: 81, protocol: HTTP, audience: Staff}]}}`

// The controller's cache and translator, with its permissions, against a newer CRD.
func TestListenerWithAnUnknownFilterIsNotAccepted(t *testing.T) {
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
	access, err := kube.Entries(controllerAccess(o))
	must(err)
	must(c.api.Apply(ctx, append(access, newerGatewayCRDs(t)...), false, false, func(progress.Step) {}))

	class := chart.GatewayClass()
	edge := &unstructured.Unstructured{}
	must(yaml.Unmarshal([]byte(newerGateway), &edge.Object))
	gateways := c.api.Dynamic.Resource(edge.GroupVersionKind().GroupVersion().WithResource("gateways")).Namespace("default")
	testenv.Succeeds(t, "GatewayClasses are served", func() error {
		_, err := c.api.Resource(class).Create(ctx, class.Unstructured, metav1.CreateOptions{})
		return err
	})
	testenv.Succeeds(t, "Gateways are served", func() error {
		_, err := gateways.Create(ctx, edge, metav1.CreateOptions{})
		return err
	})

	client, err := objects.New(objects.Config{
		REST: cp.as("system:serviceaccount:" + o.Namespace + ":" + ControllerName), Gateway: true, Log: slog.New(slog.DiscardHandler),
	})
	must(err)
	var running sync.WaitGroup
	defer running.Wait()
	watching, stop := context.WithCancel(ctx)
	defer stop()
	running.Go(func() { client.Run(watching) })

	testenv.Succeeds(t, "the cache is complete", client.Problem)

	// reconcile returns the listeners' Accepted conditions, as the API server has them.
	translator := gateway.New(gateway.Config{})
	feed := client.Follow()
	reconcile := func() map[string]*metav1.Condition {
		for _, object := range feed.Take() {
			translator.Put(object)
		}
		for _, object := range translator.Flush(time.Now()).Statuses {
			_ = client.PatchStatus(ctx, object) // After a conflict, the feed has the newer object.
		}

		accepted := map[string]*metav1.Condition{}
		if stored, ok := client.Get(routing.ID{Kind: "Gateway", Namespace: "default", Name: "edge"}).(*gatewayv1.Gateway); ok {
			for _, l := range stored.Status.Listeners {
				accepted[string(l.Name)] = meta.FindStatusCondition(l.Conditions, "Accepted")
			}
		}
		return accepted
	}

	testenv.Eventually(t, "the listeners have a status", func() bool { return len(reconcile()) == 3 })
	accepted := reconcile()
	if got := accepted["open"]; got.Status != metav1.ConditionTrue {
		t.Errorf("the listener that has only a default: %+v", got)
	}
	for name, field := range map[string]string{"filtered": "spec.listeners[1].filters", "narrowed": "spec.listeners[2].audience"} {
		got := accepted[name]
		t.Logf("%s: Accepted=%s, %s: %s", name, got.Status, got.Reason, got.Message)
		if got.Status != metav1.ConditionFalse || !strings.Contains(got.Message, field) {
			t.Errorf("listener %s is not rejected for %s", name, field)
		}
	}

	// The status has left the spec alone, and an edit arrives through the watch.
	edge, err = gateways.Get(ctx, "edge", metav1.GetOptions{})
	must(err)
	listeners := edge.Object["spec"].(map[string]any)["listeners"].([]any)
	filtered := listeners[1].(map[string]any)
	if filtered["filters"] == nil || len(edge.GetAnnotations()) > 0 {
		t.Fatalf("the controller has changed the Gateway: %v", edge.Object)
	}
	delete(filtered, "filters")
	_, err = gateways.Update(ctx, edge, metav1.UpdateOptions{})
	must(err)
	testenv.Eventually(t, "the listener is accepted without its filter", func() bool {
		return reconcile()["filtered"].Status == metav1.ConditionTrue
	})
}

// newerGatewayCRDs returns the CRDs of GatewayClass and Gateway, with newerListenerFields.
func newerGatewayCRDs(t *testing.T) []kube.Entry {
	all, err := kube.ParseDocuments(GatewayCRDs())
	if err != nil {
		t.Fatal(err)
	}
	all = slices.DeleteFunc(all, func(e kube.Entry) bool { return !strings.HasPrefix(e.GetName(), "gateway") })

	gateways := all[slices.IndexFunc(all, func(e kube.Entry) bool { return e.GetName() == "gateways."+naming.GatewayGroup })]
	for _, version := range gateways.Object["spec"].(map[string]any)["versions"].([]any) {
		found, _, _ := unstructured.NestedFieldNoCopy(version.(map[string]any),
			strings.Fields("schema openAPIV3Schema properties spec properties listeners items properties")...)
		properties := found.(map[string]any)
		if err := yaml.Unmarshal([]byte(newerListenerFields), &properties); err != nil {
			t.Fatal(err)
		}
	}
	return all
}
