package services

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/clustermesh/table/tabletest"
	"causeway/kvstore"
	"causeway/kvstore/fake"
	"causeway/lb"
	"causeway/observe/api"
)

func named(name, extra string) []byte {
	return bytes.Replace(shopManifest(extra), []byte("name: shop"), []byte("name: "+name), 1)
}

func file(manifests ...[]byte) []byte { return bytes.Join(manifests, []byte("---\n")) }

func stored(t *testing.T, store kvstore.Store) int {
	t.Helper()
	entries, err := store.List(context.Background(), kvstore.Prefix)
	if err != nil {
		t.Fatal(err)
	}
	return len(entries)
}

func TestAFileIsAppliedInFullOrNotAtAll(t *testing.T) {
	store := fake.NewMemory()
	s := newServices(t, store)
	const ip = ", clusterIP: 192.0.2.7"
	if _, err := s.Apply(t.Context(), file(named("a", ip), named("b", ip))); err == nil ||
		!strings.Contains(err.Error(), "is used by service default/a") {
		t.Errorf("two services of a file have one address: %v", err)
	}
	if n := stored(t, store); n != 0 {
		t.Errorf("%d entries are there after a refusal, want none", n)
	}
	// More services than addresses.
	var many [][]byte
	for i := range 9 {
		many = append(many, named(fmt.Sprintf("s%d", i), ""))
	}
	if _, err := s.Apply(t.Context(), file(many...)); err == nil {
		t.Error("nine services have found an address in a /29")
	}
	if n := stored(t, store); n != 0 {
		t.Errorf("%d entries are there after the addresses ran out, want none", n)
	}
	results, err := s.Apply(t.Context(), file(named("a", ""), named("b", "")))
	if err != nil || len(results) != 2 || stored(t, store) != 4 {
		t.Errorf("two services: %+v, %v, %d entries", results, err, stored(t, store))
	}
}

func TestAServiceThatCannotBeReadIsWrittenOver(t *testing.T) {
	store := fake.NewMemory()
	s := newServices(t, store)
	const ip = ", clusterIP: 192.0.2.7"
	if _, err := s.Apply(t.Context(), shopManifest(ip)); err != nil {
		t.Fatal(err)
	}
	key := lb.ServiceKey("east", lb.Name{Namespace: "default", Name: "shop"})
	spoil := func() {
		if err := store.Put(context.Background(), key, []byte("garbage")); err != nil {
			t.Fatal(err)
		}
	}
	spoil()
	if _, err := s.Apply(t.Context(), shopManifest(ip)); err != nil {
		t.Errorf("a service does not get the address that is reserved for it: %v", err)
	}
	spoil()
	if err := s.Delete(context.Background(), lb.Name{Namespace: "default", Name: "shop"}); err != nil ||
		stored(t, store) != 0 {
		t.Errorf("%d entries remain of a deleted service (%v)", stored(t, store), err)
	}
}

func TestAnAddressThatAServiceIsKnownByIsNotGivenAway(t *testing.T) {
	s := newServices(t, fake.NewMemory())
	results, err := s.Apply(t.Context(), shopManifest(""))
	if err != nil {
		t.Fatal(err)
	}
	s.Store = fake.NewMemory() // etcd lost its data, but the tables have the service
	tabletest.Put(t, s.Tables, s.Tables.Services,
		tabletest.Shop("east", 1, results[0].ClusterIPs[0], func(s *lb.Service) { s.Name.Name = "held" }))
	results2, err := s.Apply(t.Context(), shopManifest(""))
	if err != nil || results2[0].ClusterIPs[0] == results[0].ClusterIPs[0] {
		t.Errorf("the address of a service that is held from memory was given away: %+v %v", results2, err)
	}
}

// conflictingStore fails transactions as if another writer had been faster.
type conflictingStore struct {
	*fake.Memory
	left int
}

func (r *conflictingStore) Txn(ctx context.Context, conds []kvstore.Condition, ops []kvstore.Op) error {
	if r.left > 0 {
		r.left--
		entry, err := r.Get(ctx, conds[0].Key)
		if err != nil {
			return err
		}
		if err := r.Put(ctx, entry.Key, entry.Value); err != nil {
			return err
		}
	}
	return r.Memory.Txn(ctx, conds, ops)
}

func TestADeletionThatLostARaceIsTriedAgain(t *testing.T) {
	store := fake.NewMemory()
	s := newServices(t, store)
	name := lb.Name{Namespace: "default", Name: "shop"}
	if _, err := s.Apply(t.Context(), shopManifest("")); err != nil {
		t.Fatal(err)
	}
	s.Store = &conflictingStore{store, 1000}
	if err := s.Delete(context.Background(), name); err == nil || api.StatusOf(err) != http.StatusConflict {
		t.Errorf("a deletion that always loses says %v, want a conflict", err)
	}
	s.Store = &conflictingStore{store, 2}
	if err := s.Delete(context.Background(), name); err != nil {
		t.Error(err)
	}
}

// newDualStackServices returns a Declarer for a cluster with service CIDRs of
// both families.
func newDualStackServices(t *testing.T, store kvstore.Store) *Declarer {
	s := newServices(t, store)
	s.Cluster.ServiceCIDRs = append(s.Cluster.ServiceCIDRs, netip.MustParsePrefix("fd00:1::/112"))
	return s
}

// reserved lists the addresses that are reserved in the store.
func reserved(t *testing.T, store kvstore.Store) []string {
	t.Helper()
	entries, err := store.List(t.Context(), reservationPrefix("east"))
	if err != nil {
		t.Fatal(err)
	}
	var ips []string
	for _, e := range entries {
		ips = append(ips, strings.TrimPrefix(e.Key, reservationPrefix("east")))
	}
	return ips
}

func TestAServiceHasAnAddressOfEachFamilyThatItAsksFor(t *testing.T) {
	store := fake.NewMemory()
	s := newDualStackServices(t, store)
	var had []string
	// The cases are applied in order. "4" and "6" stand for a newly allocated
	// address, and "=4" and "=6" for the previous one.
	for _, test := range []struct{ extra, action, want string }{
		{"", "created", "4"},
		{", ipFamilyPolicy: PreferDualStack", "configured", "=4 6"},
		{", ipFamilyPolicy: PreferDualStack", "unchanged", "=4 =6"},
		{", ipFamilyPolicy: RequireDualStack, ipFamilies: [IPv6, IPv4]", "configured", "=6 =4"},
		{"", "configured", "=6"},
		{"", "unchanged", "=6"},
		{", ipFamilyPolicy: PreferDualStack", "configured", "=6 4"},
		{", ipFamilies: [IPv4]", "configured", "=4"},
		{", clusterIPs: [192.0.2.7, 'fd00:1::7']", "configured", "192.0.2.7 fd00:1::7"},
		{", clusterIPs: ['fd00:1::7', 192.0.2.7]", "configured", "=6 =4"},
		{", clusterIP: 'fd00:1::8', ipFamilyPolicy: PreferDualStack", "configured", "fd00:1::8 =4"},
		{", clusterIP: 192.0.2.9", "configured", "192.0.2.9"},
	} {
		results, err := s.Apply(t.Context(), shopManifest(test.extra))
		if err != nil {
			t.Fatalf("%q: %v", test.extra, err)
		}
		got := results[0].ClusterIPs
		want := strings.Fields(test.want)
		if results[0].Action != test.action || len(got) != len(want) {
			t.Fatalf("%q: %+v, want %s at %s", test.extra, results[0], test.action, test.want)
		}
		for i, w := range want {
			ip := netip.MustParseAddr(got[i])
			switch w {
			case "4", "6", "=4", "=6":
				family := lb.FamilyOf(ip).String() == "IPv"+strings.TrimPrefix(w, "=")
				if kept := slices.Contains(had, got[i]); !family || kept != strings.HasPrefix(w, "=") {
					t.Errorf("%q: %s, want %s; before it had %s", test.extra, got, test.want, had)
				}
			default:
				if got[i] != w {
					t.Errorf("%q: %s, want %s", test.extra, got, test.want)
				}
			}
		}
		if r := reserved(t, store); !slices.Equal(r, slices.Sorted(slices.Values(got))) {
			t.Errorf("%q: reserved are %s, want those of the service, %s", test.extra, r, got)
		}
		had = got
	}
	if err := s.Delete(t.Context(), lb.Name{Namespace: "default", Name: "shop"}); err != nil || stored(t, store) != 0 {
		t.Errorf("%d entries remain of a deleted service (%v)", stored(t, store), err)
	}
}

func TestAServiceThatAsksForAFamilyInVain(t *testing.T) {
	store := fake.NewMemory()
	single := newServices(t, store)
	both := newDualStackServices(t, store)
	if _, err := both.Apply(t.Context(), named("other", ", clusterIPs: [192.0.2.7, 'fd00:1::7']")); err != nil {
		t.Fatal(err)
	}
	before := stored(t, store)
	for _, test := range []struct {
		s           *Declarer
		extra, want string
	}{
		{single, ", ipFamilyPolicy: RequireDualStack", "service default/shop: ipFamilyPolicy RequireDualStack: the cluster has only IPv4"},
		{single, ", ipFamilies: [IPv6]", "IPv6 was requested"},
		{single, ", clusterIP: 'fd00:1::9'", "IPv6 was requested"},
		{single, ", clusterIPs: [192.0.2.8, 'fd00:1::9']", "IPv6 was requested"},
		{both, ", clusterIPs: [192.0.2.8, 'fd00:1::7']", "clusterIP fd00:1::7 is used by service default/other"},
	} {
		_, err := test.s.Apply(t.Context(), shopManifest(test.extra))
		if err == nil || !strings.Contains(err.Error(), test.want) ||
			api.StatusOf(err) >= http.StatusInternalServerError {
			t.Errorf("%s: %v, want %q", test.extra, err, test.want)
		}
		if now := stored(t, store); now != before {
			t.Errorf("%s: refused, and yet %d entries became %d", test.extra, before, now)
		}
	}
	if results, err := single.Apply(t.Context(), shopManifest(", ipFamilyPolicy: PreferDualStack")); err != nil ||
		len(results[0].ClusterIPs) != 1 {
		t.Errorf("both families are preferred in a cluster of one: %+v, %v", results, err)
	}
}
