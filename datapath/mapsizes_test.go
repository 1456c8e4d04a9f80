package datapath_test

import (
	"errors"
	"io"
	"net/netip"
	"testing"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

// TestResizeKeepsTraffic grows and shrinks the maps of a node with a policy, and
// does not write the entries again.
func TestResizeKeepsTraffic(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	client := n.addPod(300)
	server := m.nodes[1].addPod(300).serve()
	n.join()
	n.openShop(lb.AffinityNone, server)
	n.isolate(client.row, everywhere, policy.Pod, server)
	at := server.echo()
	established, err := client.ns.dial(t, "tcp", at)
	if err != nil {
		t.Fatal(err)
	}
	defer established.Close()
	lost := startPings(t, client.ns, at)
	for _, step := range []struct {
		sizes datapath.MapSizes
		want  [3]int
	}{
		{datapath.MapSizes{Addresses: 1 << 21, Backends: 300_000, Frontends: 70_000}, [3]int{1 << 21, 300_000, 70_000}},
		{datapath.MapSizes{Addresses: 64, Backends: 2, Frontends: 2}, [3]int{64, 2, 2}},
		{datapath.MapSizes{Addresses: 1, Backends: 1, Frontends: 1}, [3]int{64, 2, 2}}, // The entries do not fit.
		{datapath.MapSizes{}, [3]int{1 << 19, 1 << 18, 1 << 16}},
	} {
		n.config.MapSizes = step.sizes
		n.restart()
		usage := n.dp.MapUsage(0)
		if got := [3]int{usage[0].Capacity, usage[1].Capacity, usage[2].Capacity}; got != step.want ||
			usage[1].Entries != 2 {
			t.Errorf("with %+v: %+v, want capacities %v and 2 backends", step.sizes, usage, step.want)
		}
		conn, err := client.ns.dial(t, "tcp", n.shop())
		if err != nil {
			t.Fatalf("with %+v: %v", step.sizes, err)
		}
		if name, err := io.ReadAll(conn); string(name) != server.addr().String() {
			t.Errorf("with %+v, the Service responds %q: %v", step.sizes, name, err)
		}
		conn.Close()
	}
	if sent, n := lost(); n != 0 || sent == 0 {
		t.Errorf("%d of %d datagrams were lost", n, sent)
	}
	must(t, established.SetDeadline(time.Now().Add(packetTimeout)))
	exchange(t, established, 1<<16)

	// The programs must use the new maps, not the ones that were copied.
	must(t, n.dp.Targets().Delete(t.Context(), n.shopTarget(server, l4.TCP)))
	if conn, err := client.ns.dial(t, "tcp", n.shop()); err == nil {
		conn.Close()
		t.Error("the Service still uses a deleted backend")
	}
}

// Existing entries can still change in a full map.
func TestFullAddressMap(t *testing.T) {
	t.Parallel()
	n := newMesh(t, options{}, 1).nodes[0]
	n.config.MapSizes.Addresses = 64
	n.restart()
	address := func(i int, id identity.Number) identity.Address {
		return identity.Address{
			Prefix: netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 99, 0, byte(i)}), 32), ClusterID: 1, Identity: id,
			Local: true,
		}
	}
	var err error
	for i := 0; i <= 64 && err == nil; i++ {
		err = n.dp.Addresses().Update(t.Context(), address(i, 300))
	}
	if full, ok := errors.AsType[*datapath.FullError](err); !ok || full.Full() != "addresses" || full.Capacity != 64 {
		t.Fatalf("after 65 addresses: %v", err)
	}
	must(t, n.dp.Addresses().Update(t.Context(), address(0, 301)))
	if entry, _, err := n.dp.LookupAddress(address(0, 0).Prefix); entry.Identity != 301 {
		t.Errorf("after an update: %+v, %v", entry, err)
	}
}
