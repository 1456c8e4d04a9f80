package clustermesh

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"causeway/identity"
	"causeway/internal/l4"
	"causeway/kvstore"
	"causeway/lb"
	"causeway/policy"
)

// largeListing returns a listing of several transactions, in key order. Each
// Service has two slices with a backend each.
func largeListing(services int) []kvstore.Event {
	events := []kvstore.Event{clusterEvent(), nodeEvent(node("node2", "172.29.2.11", "10.2.1.0/24"))}
	for i := range services {
		name := lb.Name{Namespace: "shop", Name: fmt.Sprint("app-", i)}
		events = append(events, putEvent(lb.ServiceKey("west", name), lb.EncodeService(lb.Service{
			Cluster: "west", ClusterID: 2, Name: name, Global: true, Shared: true, Affinity: lb.AffinityNone,
			ClusterIPs: []netip.Addr{netip.AddrFrom4([4]byte{100, 64, 129 + byte(i/200), 1 + byte(i%200)})},
			Ports:      []lb.ServicePort{{Name: "http", Protocol: l4.TCP, Port: 80, TargetPort: 8080}},
		})))
		for n := range byte(2) {
			s := lb.Slice{
				Cluster: "west", ClusterID: 2, Service: name, Slice: lb.ClusterSliceName(fmt.Sprint("s", n)),
				Incarnation: 1, Ports: []lb.BackendPort{{Name: "http", Protocol: l4.TCP, Port: 8080}},
				Backends: []lb.SliceBackend{{Address: netip.AddrFrom4([4]byte{10, 2, 1, 10 + n}), Node: "node2"}},
			}
			events = append(events, putEvent(s.Key(), lb.EncodeSlice(s)))
		}
	}
	slices.SortFunc(events, func(a, b kvstore.Event) int { return strings.Compare(a.Key, b.Key) })
	return events
}

func TestListingCommitsWholeServices(t *testing.T) {
	const services = 2500
	for _, local := range []bool{false, true} {
		m := stopped(t)
		m.follower.scope.local = local
		w := m.follower.newBatchWriter()
		partial := map[int]bool{}
		for c := range listedChanges(largeListing(services)) {
			m.follower.put(w.txnFor(c), c.Key, c.Value)
			read := m.tables.DB.ReadTxn()
			visible := m.tables.Services.NumObjects(read)
			backends := m.tables.Backends.NumObjects(read)
			if backends != 2*visible {
				t.Fatalf("%d Services were committed with %d backends", visible, backends)
			}
			if visible > 0 {
				partial[visible] = true
			}
		}
		m.follower.commit(w.txn)
		if got := m.tables.Backends.NumObjects(m.tables.DB.ReadTxn()); got != 2*services {
			t.Fatalf("%d backends, want %d; rejected: %.300v", got, 2*services, m.refusals.List())
		}
		if local != (len(partial) == 0) {
			t.Errorf("local %v: the listing had %d early commits", local, len(partial))
		}
	}
}

func TestListingUnits(t *testing.T) {
	a := netip.MustParseAddr("10.2.1.5")
	b := netip.MustParseAddr("10.2.1.6")
	want := [][]kvstore.Event{
		{putEvent(identity.ClusterKey, nil), putEvent(policy.ExportPrefix("west")+"Namespace//shop", nil)},
		{putEvent(identity.NodeKey("west", "n1"), nil)},
		{putEvent(identity.IdentityKey("west", 2<<16+300), nil)},
		{putEvent(identity.ClaimKey("west", "n1", a), nil), putEvent(identity.ClaimKey("west", "n2", a), nil)},
		{putEvent(identity.ClaimKey("west", "n1", b), nil)},
		{deleteEvent(identity.AddressKey("west", a)), deleteEvent(identity.NodeKey("west", "n3"))},
	}
	events := slices.Concat(want...)
	slices.SortFunc(events, func(a, b kvstore.Event) int { return strings.Compare(a.Key, b.Key) })
	got := [][]kvstore.Event{nil}
	for c := range listedChanges(events) {
		if c.startsUnit {
			got = append(got, nil)
		}
		got[len(got)-1] = append(got[len(got)-1], c.Event)
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("units:\n%v\nwant:\n%v", got, want)
	}
}
