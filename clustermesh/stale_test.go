package clustermesh

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

// The peer's slice never changes, as when its API server is down.
func TestAPeersBackendsFollowItsPods(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := newRestarts(t)
		expect := func(when string, want ...string) {
			t.Helper()
			synctest.Wait()
			if got := r.backends(); !slices.Equal(got, want) {
				t.Fatalf("%s: backends %v, want %v", when, got, want)
			}
		}
		const first, second = "10.2.1.5@node1", "10.2.2.5@node2"
		slice := westSlice(1, first, second)
		for i, b := range slice.Backends {
			slice.Backends[i].Endpoint = "default/pod"
			r.put(identity.SyncedKey("west", b.Node), identity.EncodeHeartbeat(identity.Heartbeat{Node: b.Node}))
		}
		r.put(slice.Key(), lb.EncodeSlice(slice))
		expect("at first", first, second)

		r.deleteAddress("10.2.1.5")
		expect("after node1's reboot", second)
		r.restart(true)
		expect("after a restart", second)
		r.restart(false)
		expect("from the last known state", second)

		pod := podAt("10.2.1.5", "node1")
		pod.Incarnation = 2
		pod.Endpoint = "other/tenant"
		r.gossip(pod, false)
		expect("with another pod at the IP", second)

		pod.Sequence = 2
		pod.Endpoint = "default/pod"
		r.gossip(pod, false)
		expect("with the pod attached again", first, second)

		r.gossip(podAt("10.2.2.5", "node2"), true)
		expect("after node2's reboot without etcd", first)
	})
}

func TestAChainedNodeAnnouncesDeparturesWhileSlicesListThem(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := tabletest.New(t)
		self := identity.Node{
			Cluster: "east", ClusterID: 1, Name: "node1", Address: netip.MustParseAddr("172.29.1.11"),
			PodCIDRs: prefixes("10.1.1.0/24"), Chained: true,
		}
		own, err := NewOwn(OwnConfig{Tables: tables, Node: self, Kubernetes: true})
		if err != nil {
			t.Fatal(err)
		}
		backend := tabletest.Backend("east", 1, "10.1.1.5")
		backend.Endpoint = "default/shop-0"
		inSlice := identity.DepartureOf(backend.Endpoint, backend.Address)
		unlisted := identity.DepartureOf("default/job", netip.MustParseAddr("10.1.1.6"))
		listed := make(chan struct{})
		own.SetDeparted([]identity.Departure{inSlice, unlisted}, listed)
		tabletest.Run(t, own.Run)
		own.Own(t.Context(), nil, true)

		expect := func(when string, want ...identity.Departure) {
			t.Helper()
			synctest.Wait()
			read := tables.DB.ReadTxn()
			value, marked := published(tables, read, own.markerKey())
			if got := identity.DecodeNodeMarker([]byte(value)).Departed; !marked || !slices.Equal(got, want) {
				t.Fatalf("%s: the marker is %q, want the departures %v", when, value, want)
			}
			if n := tables.Backends.NumObjects(read); n != 0 {
				t.Fatalf("%s: %d backends count", when, n)
			}
		}
		expect("before the slices are known", inSlice, unlisted)

		txn := tables.DB.WriteTxn(tables.Backends, tables.Stale)
		_ = table.PutBackend(txn, tables, backend)
		txn.Commit()
		close(listed)
		expect("while a slice is stale", inSlice)

		txn = tables.DB.WriteTxn(tables.Backends, tables.Stale)
		_ = table.RemoveBackend(txn, tables, backend)
		txn.Commit()
		expect("in the end")
	})
}
