package install

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime/schema"
	"k8s.io/apimachinery/pkg/types"
	"k8s.io/client-go/dynamic"

	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/lb/gateway/envoyconfig"
)

// The controller takes an object without a status for one of Cilium's CRD.
func TestEnvoyCRDsKeepTyposAndStartPending(t *testing.T) {
	testenv.Release(t, testenv.Install)
	client := dynamic.NewForConfigOrDie(startControlPlane(t).admin)
	applyCiliumCRDs(t, client, crds.Cilium())
	resource := client.Resource(schema.GroupVersionResource{
		Group: envoyconfig.Group, Version: envoyconfig.Version, Resource: envoyconfig.Resource,
	}).Namespace("default")
	o := kube.OfKind("cilium.io/v2", "CiliumEnvoyConfig")
	o.SetName("login")
	o.Object["spec"] = map[string]any{"service": []any{"web"}, "resources": []any{map[string]any{"@typ": "x"}}}
	testenv.Within(t, 2*time.Minute, "the CRD is served", func() bool {
		_, err := resource.Create(t.Context(), o.Unstructured, metav1.CreateOptions{})
		return err == nil
	})
	expect := func(reason string) {
		t.Helper()
		got, err := resource.Get(t.Context(), "login", metav1.GetOptions{})
		if err != nil || !reflect.DeepEqual(got.Object["spec"], o.Object["spec"]) ||
			!strings.Contains(fmt.Sprint(got.Object["status"]), "reason:"+reason) {
			t.Errorf("got %v, %v; want the same spec, and reason %s", got, err, reason)
		}
	}
	expect("Pending")
	patch := `[{"op": "add", "path": "/status", "value": {"conditions": [{"type": "Accepted", "status": "False",
		"reason": "Closed", "message": "m", "observedGeneration": 1, "lastTransitionTime": "2026-01-01T00:00:00Z"}]}}]`
	_, err := resource.Patch(t.Context(), "login", types.JSONPatchType, []byte(patch), metav1.PatchOptions{}, "status")
	if err != nil {
		t.Fatal(err)
	}
	expect("Closed")
}
