package pods

import (
	"context"
	"net/http"
	"net/netip"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/observe/api"
)

func newTestPods(t *testing.T, store kvstore.Store) *Pods {
	t.Helper()
	cfg := dualStackConfig(t, store)
	cfg.Node.PodCIDRs = cfg.Node.PodCIDRs[:1]
	return New(cfg)
}

// used counts the references to identities in the store.
func used(t *testing.T, store kvstore.Store) int {
	t.Helper()
	entries, err := store.List(context.Background(), identity.IdentitiesPrefix("east")+"refs/")
	if err != nil {
		t.Fatal(err)
	}
	return len(entries)
}

func TestAFailedAddGivesItsIdentityBack(t *testing.T) {
	store := fake.NewMemory()
	p := newTestPods(t, store)
	_, err := p.add(context.Background(), api.EndpointRequest{Name: "a", NetNS: "/run/netns/that-does-not-exist"})
	if err == nil || api.StatusOf(err) != http.StatusBadRequest {
		t.Errorf("a network namespace that does not exist: %v, want a bad request", err)
	}
	if n := used(t, store); n != 0 {
		t.Errorf("%d identities are in use without an endpoint", n)
	}
}

func TestWhoAskedMayBeGoneWhenAnEndpointIsDeleted(t *testing.T) {
	store := fake.NewMemory()
	for range 20 {
		p := newTestPods(t, store)
		ep := identity.Endpoint{
			Namespace: "default", Name: "a", Labels: identity.Labels{"app": "a"},
			Address: netip.MustParseAddr("10.1.1.5"), HostLink: "cwnone",
		}
		if _, err := p.cfg.Identities.Allocate(context.Background(), ep.Labels); err != nil {
			t.Fatal(err)
		}
		p.registry.byID[ep.ID()] = ep
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		if err := p.registry.delete(ctx, ep.ID()); err != nil {
			t.Fatal(err)
		}
		if n := used(t, store); n != 0 {
			t.Fatalf("%d identities are in use without an endpoint", n)
		}
	}
}

func TestKnownLabelsNeedNoStore(t *testing.T) {
	for range 8 { // the bug was intermittent
		store := fake.Waiting{Memory: fake.NewMemory()}
		p := newTestPods(t, store)
		labels := identity.Labels{"app": "a"}
		tabletest.Put(t, p.cfg.Tables, p.cfg.Tables.Identities, identity.Identity{
			Cluster: "east", Number: identity.Compose(1, 300), Labels: labels,
		})
		store.Disconnect()
		setIdentityTimeout(t, 20*time.Millisecond)
		if n, err := p.identities.allocate(context.Background(), labels); err != nil || n != identity.Compose(1, 300) {
			t.Fatalf("the identity of labels that are known is %d (%v)", n, err)
		}
	}
}

func setIdentityTimeout(t *testing.T, d time.Duration) {
	before := identityTimeout
	identityTimeout = d
	t.Cleanup(func() { identityTimeout = before })
}

func TestWhatAnAddInVainMadeIsTakenBack(t *testing.T) {
	store := fake.NewMemory()
	p := newTestPods(t, store)
	ep := identity.Endpoint{
		Namespace: "default", Name: "a", Labels: identity.Labels{"app": "a"}, Address: netip.MustParseAddr("10.1.1.5"),
		HostLink: "cwnone", Created: time.Now(),
	}
	if _, err := p.cfg.Identities.Allocate(context.Background(), ep.Labels); err != nil {
		t.Fatal(err)
	}
	later := ep
	later.Address = netip.MustParseAddr("10.1.1.6")
	p.registry.byID[ep.ID()] = later
	if err := p.registry.rollBack(context.Background(), ep); err != nil || len(p.registry.byID) != 1 {
		t.Fatalf("an endpoint that came later was taken back (%v)", err)
	}
	p.registry.byID[ep.ID()] = ep
	if err := p.registry.rollBack(context.Background(), ep); err != nil || len(p.registry.byID) != 0 ||
		used(t, store) != 0 {
		t.Errorf("%d endpoints and %d identities remain (%v)", len(p.registry.byID), used(t, store), err)
	}
}
