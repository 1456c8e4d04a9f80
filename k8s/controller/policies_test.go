package controller

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"k8s.io/apimachinery/pkg/types"

	"causeway/k8s/objects"
	"causeway/kvstore/fake"
	"causeway/lb/gateway/routepolicy"
	"causeway/lb/routing"
)

func TestPoliciesOutliveTheirCRD(t *testing.T) {
	store := fake.NewMemory()
	defer store.Close()
	var crd types.UID
	var failure error
	var keeper *policyKeeper
	restart := func() {
		definition := func(context.Context) (types.UID, error) { return crd, failure }
		keeper = &policyKeeper{store: store, definition: definition, log: slog.New(slog.DiscardHandler)}
	}
	id := routing.ID{Kind: routepolicy.Kind, Namespace: "shop", Name: "admin"}
	put := func(uid types.UID) map[routing.ID]objects.Object {
		return map[routing.ID]objects.Object{id: &routepolicy.RoutePolicy{
			Namespace: id.Namespace, Name: id.Name, UID: uid, Spec: []byte(`{"a":1}`),
		}}
	}
	deletion := func() map[routing.ID]objects.Object { return map[routing.ID]objects.Object{id: nil} }
	nothing := func() map[routing.ID]objects.Object { return map[routing.ID]objects.Object{} }
	expect := func(when string, changed map[routing.ID]objects.Object, enforced bool) {
		t.Helper()
		if err := keeper.restore(t.Context(), changed); err != nil {
			t.Fatalf("%s: %v", when, err)
		}
		if p, _ := changed[id].(*routepolicy.RoutePolicy); enforced != (p != nil && string(p.Spec) == `{"a":1}`) {
			t.Errorf("%s: the translator gets %v", when, changed[id])
		}
	}

	crd = "first"
	restart()
	expect("created", put("a"), true)
	expect("deleted", deletion(), false)
	expect("created again", put("b"), true)
	crd = ""
	expect("deleted with the CRD", deletion(), true)
	restart()
	expect("restarted without the CRD", nothing(), true)
	crd = "second"
	restart()
	expect("restarted with a new CRD", nothing(), true)
	expect("applied again", put("c"), true)

	failure = errors.New("forbidden")
	if err := keeper.restore(t.Context(), deletion()); !errors.Is(err, failure) {
		t.Errorf("a deletion that cannot be checked returns %v", err)
	}
	failure = nil
	restart()
	expect("deleted while no controller ran", nothing(), false)

	expect("created once more", put("d"), true)
	if err := forgetPolicies(t.Context(), store); err != nil {
		t.Fatal(err)
	}
	crd = ""
	restart()
	expect("uninstalled", nothing(), false)
}
