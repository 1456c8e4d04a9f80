package datapath_test

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/cilium/ebpf"

	"causeway/datapath"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/policy"
)

// pinnedMiB returns the kernel memory of a node's pinned maps, by name.
func (n *node) pinnedMiB(t *testing.T) map[string]float64 {
	pins, err := os.ReadDir(n.config.PinDir)
	must(t, err)
	sizes := map[string]float64{}
	for _, pin := range slices.DeleteFunc(pins, os.DirEntry.IsDir) {
		info, err := n.pinned(t, pin.Name()).Info()
		must(t, err)
		bytes, _ := info.Memlock()
		sizes[pin.Name()] = float64(bytes) / (1 << 20)
	}
	return sizes
}

func (n *node) pinned(t *testing.T, name string) *ebpf.Map {
	t.Helper()
	m, err := ebpf.LoadPinnedMap(filepath.Join(n.config.PinDir, name), nil)
	must(t, err)
	t.Cleanup(func() { m.Close() })
	return m
}

func TestMapsAreCreatedOnFirstUse(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	client := n.addPod(300)
	first := n.addPod(301).serve()
	second := n.addPod(302).serve()
	n.join()
	want := func(when string, created ...string) {
		t.Helper()
		sizes := n.pinnedMiB(t)
		total := 0.0
		for name, size := range sizes {
			total += size
			if _, lazy := sizes[name+"_slot"]; lazy && !slices.Contains(created, name) {
				t.Errorf("%s, %s takes %.0f MiB", when, name, size)
			}
		}
		for _, name := range created {
			n.pinned(t, name)
		}
		t.Logf("%s: %.0f MiB", when, total)
	}
	want("without features")
	confined := n.addPod(303)
	confined.restrict(t, first, 2)
	want("with a policy")
	proxy, err := datapath.OpenPolicyView(n.config.PinDir)
	must(t, err)
	defer proxy.Close()

	confined.enforce(policy.Egress, policy.Rule{
		Peers: []policy.Peer{{Name: "api.example"}}, L7: &policy.L7{HTTP: []policy.HTTP{{}}},
	})
	want("with an HTTP rule", "policy_detours")
	server := outsider(confined.addr())
	must(t, n.dp.Policies().View().CacheAnswers())
	must(t, n.dp.Policies().View().Admit(confined.addr(), server, []policy.ID{100}, time.Hour))
	want("with a DNS rule", "policy_detours", "policy_named")
	if s, err := proxy.Standing(&policy.Flow{Pod: confined.addr(), Peer: server}); !slices.Contains(s.Peers, 100) {
		t.Errorf("a view that is older than the map finds the peers %v: %v", s.Peers, err)
	}

	n.openSticky(first, second)
	want("with session affinity", "policy_detours", "policy_named", "sessions", "backends", "slots")
	// An agent may have died after it pinned the map, and before it filled the slot.
	must(t, n.pinned(t, "sessions_slot").Delete(uint32(0)))
	n.restart()
	if by := client.answers(t, 40); len(by) != 1 {
		t.Errorf("with an adopted session map, one client is served by %v", by)
	}
}

func TestBackendMapsGrowUnderTraffic(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	client := n.addPod(300)
	server := n.addPod(301).serve()
	n.join()
	n.openShop(lb.AffinityNone, server)
	small := n.pinned(t, "backends").MaxEntries()
	watcher, err := datapath.OpenMaps(n.config.PinDir)
	must(t, err)
	defer watcher.Close()
	_, err = watcher.ListFrontends()
	must(t, err)

	backends := []netip.Addr{netip.MustParseAddr("10.200.0.1")}
	for len(backends) < int(small) {
		backends = append(backends, backends[len(backends)-1].Next())
	}
	filled := make(chan struct{})
	go func() {
		defer close(filled)
		n.openService(81, nil, backends...)
	}()
	for filling := true; filling; {
		select {
		case <-filled:
			filling = false
		default:
		}
		if by := client.answers(t, 1); by[server.addr().String()] != 1 {
			t.Fatalf("while the maps grow, the Service is served by %v", by)
		}
	}

	grown := n.pinned(t, "backends").MaxEntries()
	listed := 0
	frontends, err := watcher.ListFrontends()
	for _, f := range frontends {
		listed += len(f.Backends)
	}
	if grown <= small || listed != 2*(len(backends)+1) {
		t.Errorf("the map grew from %d to %d entries, and another process finds %d backends: %v", small, grown, listed, err)
	}

	// The programs must use the copy, also after a restart.
	n.restart()
	must(t, n.dp.Targets().Delete(t.Context(), n.shopTarget(server, l4.TCP)))
	if conn, err := client.ns.dial(t, "tcp", n.shop()); err == nil {
		conn.Close()
		t.Error("the Service still uses a deleted backend")
	}
}
