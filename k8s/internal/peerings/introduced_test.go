package peerings

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/apis/meta/v1/unstructured"
	"k8s.io/client-go/dynamic"
	"k8s.io/client-go/tools/cache"

	"causeway/clustermesh/peering/declaration"
)

// fleet stands in for an introducer, and for the API server behind a cache.
type fleet struct {
	dynamic.ResourceInterface
	store  cache.Store
	writes int
	offers []declaration.Declaration
	err    error
}

type object = unstructured.Unstructured

func (f *fleet) Create(ctx context.Context, u *object, _ metav1.CreateOptions, _ ...string) (*object, error) {
	u.SetUID("uid")
	return f.Update(ctx, u, metav1.UpdateOptions{})
}

func (f *fleet) Update(_ context.Context, u *object, _ metav1.UpdateOptions, _ ...string) (*object, error) {
	f.writes++
	return u, f.store.Add(u)
}

func (f *fleet) From(context.Context, string) ([]declaration.Declaration, error) {
	return f.offers, f.err
}
func (*fleet) Seal(_ string, secret []byte) []byte            { return secret }
func (*fleet) Unseal(_ string, sealed []byte) ([]byte, error) { return sealed, nil }

func (*fleet) CheckNew(_ context.Context, peer string) error {
	if peer == "banned" {
		return errors.New("it was disconnected")
	}
	return nil
}

func TestIntroductionsWidenNothing(t *testing.T) {
	f := &fleet{store: cache.NewStore(cache.MetaNamespaceKeyFunc)}
	c := &Client{Introductions: f, api: f, cache: f.store, log: slog.New(slog.DiscardHandler)}
	put := func(name string, spec Spec) {
		if err := c.write(t.Context(), &Peering{Name: name, Spec: spec}); err != nil {
			t.Fatal(err)
		}
	}
	want := func(when, peerings, condition string) {
		t.Helper()
		c.FollowIntroducers(t.Context())
		var got []string
		for _, name := range slices.Sorted(slices.Values(c.Names())) {
			d, _ := c.Lookup(t.Context(), name)
			got = append(got, fmt.Sprintf("%s %v %v", name, d.Scope.Export, d.Labels))
		}
		var status Status
		c.addIntroductions(c.Get("hub"), &status)
		if all := strings.Join(got, "; "); all != peerings || !strings.Contains(fmt.Sprint(status.Conditions), condition) {
			t.Errorf("%s: %s with %v, want %s with %q", when, all, status.Conditions, peerings, condition)
		}
		f.writes = 0
		c.FollowIntroducers(t.Context())
		if f.writes > 0 {
			t.Errorf("%s: another round writes again", when)
		}
	}
	for name, env := range map[string]string{"west": "prod", "hub": "prod", "banned": "prod", "lab": "test"} {
		f.offers = append(f.offers, declaration.Declaration{
			Peer: name, Secret: []byte(name), Labels: map[string]string{"env": env, "area": "eu"},
		})
	}
	accept := func(a *Acceptance) { put("hub", Spec{Export: &[]string{"shop"}, AcceptIntroductions: a}) }
	const hub = "hub shop map[]"

	accept(nil)
	want("without consent", hub, "")
	accept(&Acceptance{Clusters: "prod"})
	want("with an invalid selector", hub, "selector is invalid")
	accept(&Acceptance{Clusters: "env=prod"})
	want("by default", hub+"; west shop map[]", "it was disconnected")
	accept(&Acceptance{Clusters: "cluster=west", Labels: []string{"area"}})
	want("with a trusted label", hub+"; west shop map[area:eu]", "Complete")

	offers := f.offers
	f.offers = nil
	f.err = errors.New("no response")
	accept(&Acceptance{Export: &[]string{}})
	want("without the introducer", hub+"; west none map[]", "no response")

	edited := c.Get("west").Spec
	edited.Export = &[]string{"docs"}
	put("west", edited)
	f.offers = offers
	f.err = nil
	accept(&Acceptance{Clusters: "cluster=west", Labels: []string{"area"}})
	want("after an edit", hub+"; west docs map[]", "Complete")
}

func TestPeeringOfANewerReleaseIsInvalid(t *testing.T) {
	f := &fleet{store: cache.NewStore(cache.MetaNamespaceKeyFunc), offers: []declaration.Declaration{{Peer: "west"}}}
	c := &Client{Introductions: f, api: f, cache: f.store, log: slog.New(slog.DiscardHandler)}
	hub := &object{Object: map[string]any{"spec": map[string]any{
		"acceptIntroductions": map[string]any{"maxClusters": int64(0)},
	}}}
	hub.SetName("hub")
	if err := f.store.Add(hub); err != nil {
		t.Fatal(err)
	}

	for range 2 { // Reading must not remove the field from the cache.
		d, _ := c.Lookup(t.Context(), "hub")
		if invalid := d.Check("east"); invalid == nil || !strings.Contains(invalid.Message, "spec.acceptIntroductions.maxClusters") {
			t.Errorf("the Peering is invalid because of %+v", invalid)
		}
	}
	c.FollowIntroducers(t.Context())
	if f.writes > 0 {
		t.Errorf("it has introduced %v", c.Names())
	}
}
