package install

import (
	"log/slog"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"

	"causeway/clustermesh/peering/declaration"
	"causeway/internal/dev/testenv"
	"causeway/k8s/install/internal/crds"
	"causeway/k8s/install/internal/kube"
	"causeway/k8s/install/progress"
	"causeway/k8s/internal/peerings"
)

// The controller can tell a recreated Peering from a restored one, and an uninstall
// leaves none Ready.
func TestPeeringOriginAndUninstall(t *testing.T) {
	testenv.Release(t, testenv.Install)
	admin := startControlPlane(t).admin
	ctx := t.Context()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	c, err := Open(admin)
	must(err)
	client, err := peerings.NewClient(admin, DefaultNamespace, slog.New(slog.DiscardHandler))
	must(err)
	quiet := func(progress.Step) {}
	unexpected := func(s progress.Step) { t.Errorf("%+v", s) }
	c.uninstaller.MarkPeeringsUninstalled(ctx, unexpected) // There is no CRD yet.

	crd := crds.Peering()
	west := kube.OfKind(peerings.APIVersion, peerings.Kind)
	west.SetName("west")
	west.Object["spec"] = map[string]any{"secretRef": map[string]any{"name": "west"}}
	create := func() declaration.Origin {
		t.Helper()
		must(c.api.Apply(ctx, []kube.Entry{crd}, false, false, quiet))
		testenv.Eventually(t, "the Peering is created", func() bool {
			_, err := c.api.Resource(west).Create(ctx, west.Unstructured, metav1.CreateOptions{})
			return err == nil
		})
		o, err := client.Origin(ctx, "west")
		must(err)
		return o
	}
	first := create()
	must(c.api.Delete(ctx, west, quiet))
	recreated := create()
	must(c.api.Delete(ctx, crd, quiet))
	restored := create()
	if first.Epoch == "" || first.EpochStart.IsZero() || recreated.Epoch != first.Epoch ||
		recreated.UID == first.UID || restored.Epoch == first.Epoch {
		t.Errorf("first %+v, recreated %+v, restored %+v", first, recreated, restored)
	}

	c.uninstaller.MarkPeeringsUninstalled(ctx, unexpected)
	got, err := c.api.Resource(west).Get(ctx, "west", metav1.GetOptions{})
	must(err)
	conditions, _, _ := unstructured.NestedSlice(got.Object, "status", "conditions")
	if len(conditions) != 1 || conditions[0].(map[string]any)["reason"] != peerings.ReasonNotChecked {
		t.Errorf("after the uninstall, the conditions are %v", conditions)
	}
}
