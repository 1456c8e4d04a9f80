package datapath_test

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// restart closes the node's datapath as a dying agent does, and loads it again.
func (n *node) restart() {
	n.mesh.t.Helper()
	must(n.mesh.t, n.dp.Close())
	n.load()
}

// upgrade is a restart into a version with different programs.
func (n *node) upgrade() {
	n.mesh.t.Helper()
	objects, _ := filepath.Glob(filepath.Join(n.config.PinDir, "programs", "*"))
	for _, dir := range objects {
		if filepath.Base(dir) != "connections" {
			must(n.mesh.t, os.RemoveAll(dir))
		}
	}
	n.restart()
}

// resync writes all state again, as an agent does after it starts.
func (n *node) resync(pods ...*pod) {
	t := n.mesh.t
	t.Helper()
	n.learn()
	for _, p := range pods {
		p.publishTo(n)
		if p.node == n {
			n.ns.do(t, func() { must(t, n.dp.Endpoints().Update(context.Background(), p.row)) })
		}
	}
}

// Across an agent restart, no datagram is lost and an established connection
// continues.
func TestRestartKeepsTraffic(t *testing.T) {
	t.Parallel()
	eachAttachment(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		client := m.nodes[0].addPod(300)
		server := m.nodes[1].addPod(300)
		at := server.echo()
		established, err := client.ns.dial(t, "tcp", at)
		if err != nil {
			t.Fatal(err)
		}
		defer established.Close()
		exchange(t, established, 1000)

		lost := startPings(t, client.ns, at)
		for i := range 6 {
			for _, n := range m.nodes {
				if i%2 == 0 {
					n.upgrade()
				} else {
					n.restart()
				}
				n.resync(client, server)
			}
		}
		if sent, n := lost(); n != 0 || sent == 0 {
			t.Errorf("%d of %d datagrams were lost over the restarts", n, sent)
		}
		must(t, established.SetDeadline(time.Now().Add(packetTimeout)))
		exchange(t, established, 1<<20)
	})
}

// startPings sends datagrams and awaits each answer, until the returned function is called.
func startPings(t *testing.T, from namespace, to netip.AddrPort) (stop func() (sent, lost int)) {
	t.Helper()
	conn, err := from.dial(t, "udp", to)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	sent := 0
	lost := 0
	wg.Go(func() {
		buf := make([]byte, 16)
		for ; ctx.Err() == nil; sent++ {
			conn.SetDeadline(time.Now().Add(packetTimeout))
			conn.Write([]byte("ping"))
			if _, err := conn.Read(buf); err != nil {
				lost++
			}
		}
	})
	return func() (int, int) {
		cancel()
		wg.Wait()
		conn.Close()
		return sent, lost
	}
}

// A starting agent reuses the loaded programs. If their maps, variables or code
// differ, it reloads them and removes the old ones.
func TestRestartKeepsPrograms(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{outside: true}, 1, 1)
	n := m.nodes[0]
	programs := func() (ids [3]ebpf.ProgramID) {
		t.Helper()
		guard := n.dp.GuardPrograms()
		for i, p := range []*ebpf.Program{n.dp.PodProgram(), guard[0], guard[1]} {
			info, err := p.Info()
			must(t, err)
			ids[i], _ = info.ID()
		}
		return ids
	}
	pinned := func() int {
		t.Helper()
		entries, err := os.ReadDir(filepath.Join(n.config.PinDir, "programs"))
		must(t, err)
		return len(entries)
	}
	before := programs()
	count := pinned()
	n.restart()
	if after := programs(); after != before {
		t.Errorf("a restart loaded programs %v in place of %v", after, before)
	}

	for _, change := range []struct {
		name string
		make func()
		// others marks the programs that change.
		others [3]bool
	}{
		{"another port of VXLAN", func() { n.config.VXLANPort = 4790 }, [3]bool{true, true, true}},
		{"another cluster ID", func() { n.config.ClusterID++ }, [3]bool{true, false, false}},
		{"a map that was removed", func() {
			must(t,
				os.Remove(filepath.Join(n.config.PinDir, "drops")))
		}, [3]bool{true, true, true}},
		{"a program that was removed", func() {
			files, err := filepath.Glob(filepath.Join(n.config.PinDir, "programs/*/from_pod"))
			if err != nil || len(files) != 1 {
				t.Fatalf("%q, %v", files, err)
			}
			must(t, os.Remove(files[0]))
		}, [3]bool{true, false, false}},
	} {
		before = programs()
		change.make()
		n.restart()
		after := programs()
		for i := range after {
			if (after[i] != before[i]) != change.others[i] {
				t.Errorf("%s: program %d became %d", change.name, before[i], after[i])
			}
		}
		if left := pinned(); left != count {
			t.Errorf("%s: %d objects are pinned, there were %d", change.name, left, count)
		}
	}
}

// A restarted agent with the same desired state writes no map, and gives new
// entries fresh IDs.
func TestRestartWritesNothing(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	pods := []*pod{n.addPod(300), n.addPod(301), m.nodes[1].addPod(301), m.nodes[1].addPod(301)}
	ranges := []netip.Prefix{netip.MustParsePrefix("10.0.0.0/8")}
	must(t, n.dp.SetBlackholes(ranges))
	n.openShop(lb.AffinityLocal, pods[1:]...)
	before, err := n.dp.ListFrontends()
	must(t, err)

	n.restart()
	// Use another order, with the targets first.
	slices.Reverse(pods)
	for _, p := range pods[:3] {
		must(t, n.dp.Targets().Update(t.Context(), n.shopTarget(p, l4.TCP)))
	}
	n.openShop(lb.AffinityLocal, pods[:3]...)
	must(t, n.dp.SetBlackholes(ranges))
	n.resync(pods...)
	must(t, n.dp.Targets().Prune(t.Context(), values(n.shopTargets(pods[:3]...)), all))
	must(t, n.dp.Frontends().Prune(t.Context(), values([]lb.Frontend{
		shopFrontend(l4.TCP, ""), shopFrontend(l4.UDP, ""),
	}), all))
	if writes := n.dp.Writes(); writes != 0 {
		t.Errorf("the restart wrote to maps %d times", writes)
	}
	after, err := n.dp.ListFrontends()
	must(t, err)
	if got, want := fmt.Sprint(after), fmt.Sprint(before); got != want {
		t.Errorf("the load balancer became\n%s from\n%s", got, want)
	}

	more := m.nodes[1].addPod(301)
	must(t, n.dp.Targets().Update(t.Context(), n.shopTarget(more, l4.TCP)))
	after, err = n.dp.ListFrontends()
	must(t, err)
	seen := make(map[uint32]bool)
	for _, f := range after {
		for _, b := range f.Backends {
			if seen[b.ID] {
				t.Errorf("backend %d is there twice: %v", b.ID, after)
			}
			seen[b.ID] = true
		}
	}
	if len(seen) != 7 {
		t.Errorf("there are %d backends, want 7", len(seen))
	}
}

// An agent may start in another attach mode, on a new kernel or by
// configuration. Unlike a plain restart this may lose a packet, while the
// kernel creates a device's qdisc.
func TestRestartWithOtherAttachment(t *testing.T) {
	t.Parallel()
	if !hasTCX() {
		testenv.KernelLacks(t, "tcx")
	}
	m := newMesh(t, options{}, 1, 2)
	client := m.nodes[0].addPod(300)
	server := m.nodes[1].addPod(300)
	at := server.echo()
	for _, clsact := range []bool{true, false} {
		for _, n := range m.nodes {
			n.config.ForceClsact = clsact
			n.restart()
		}
		client.ns.reach(t, at)
		links, err := filepath.Glob(filepath.Join(m.nodes[0].config.PinDir, "links", "pod-*"))
		must(t, err)
		m.nodes[0].ns.do(t, func() {
			link, err := netlink.LinkByIndex(client.row.IfIndex)
			must(t, err)
			filters, err := netlink.FilterList(link, netlink.HANDLE_MIN_INGRESS)
			must(t, err)
			if (len(filters) == 1) != clsact || (len(links) == 1) == clsact {
				t.Errorf("clsact %v: the pod's device has filters %v and links %v", clsact, filters, links)
			}
		})
	}
}

func TestLoadRefusesMapsOfAnotherVersion(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	// Pin a map under another one's name.
	pinned := func(name string) string { return filepath.Join(n.config.PinDir, name) }
	must(t, os.Rename(pinned("nodes"), pinned("was-nodes")))
	must(t, os.Rename(pinned("endpoints"), pinned("nodes")))
	n.ns.do(t, func() {
		dp, err := datapath.Load(n.config)
		if err == nil {
			dp.Close()
			t.Error("it was loaded")
			return
		}
		t.Log(err)
	})
}

func TestLoadMountsBPFFileSystemOnItsOwnDirectory(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n := newMesh(t, options{}, 1).nodes[0]
	n.config.PinDir = filepath.Join(t.TempDir(), "causeway")
	n.restart()
	t.Cleanup(func() { must(t, unix.Unmount(n.config.PinDir, unix.MNT_DETACH)) })

	_, err := os.Stat(filepath.Join(n.config.PinDir, "endpoints"))
	must(t, err)
}

// Prune removes only stale entries, and only those of synced clusters.
func TestPrune(t *testing.T) {
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	local := n.addPod(300)
	remote := m.nodes[1].addPod(300)
	must(t, n.dp.SetBlackholes([]netip.Prefix{netip.MustParsePrefix("10.2.0.0/16")}))
	n.openShop(lb.AffinityNone, local, remote)
	n.restart()
	prune := func(synced func(identity.ClusterID) bool) {
		ctx := t.Context()
		must(t, n.dp.Tunnels().Prune(ctx, none[identity.Tunnel], synced))
		must(t, n.dp.Addresses().Prune(ctx, none[identity.Address], synced))
		must(t, n.dp.Targets().Prune(ctx, none[lb.Target], synced))
		must(t, n.dp.Frontends().Prune(ctx, none[lb.Frontend], synced))
		n.ns.do(t, func() { must(t, n.dp.Endpoints().Prune(ctx, none[identity.Endpoint], synced)) })
	}
	type state struct{ addresses, frontends, backends int }
	have := func() (s state) {
		addresses, err := n.dp.ListAddresses()
		must(t, err)
		frontends, err := n.dp.ListFrontends()
		must(t, err)
		s = state{addresses: len(addresses), frontends: len(frontends)}
		for _, f := range frontends {
			s.backends += len(f.Backends)
		}
		return s
	}
	for _, c := range []struct {
		name   string
		synced func(identity.ClusterID) bool
		want   state
	}{
		{"nobody has synced", func(identity.ClusterID) bool { return false }, state{4, 2, 4}},
		{"cluster 2 has", func(id identity.ClusterID) bool { return id == 2 }, state{2, 2, 2}},
		{"all have", all, state{1, 0, 0}},
	} {
		prune(c.synced)
		if got := have(); got != c.want {
			t.Errorf("%s: left are %+v, want %+v", c.name, got, c.want)
		}
	}
	if names, err := filepath.Glob(filepath.Join(n.config.PinDir, "links", "pod-*")); err != nil || len(names) != 0 {
		t.Errorf("links of pods are left: %v, %v", names, err)
	}
}

func TestOpenMapsWithoutAgent(t *testing.T) {
	testenv.Root(t)
	if _, err := datapath.OpenMaps(mountBPF(t)); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("error is %v, want %v", err, os.ErrNotExist)
	}
}

func TestMapsShowWhatIsInTheKernel(t *testing.T) {
	t.Parallel()
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	local := n.addPod(300)
	remote := m.nodes[1].addPod(301)
	hole := netip.MustParsePrefix("10.2.0.0/16")
	must(t, n.dp.SetBlackholes([]netip.Prefix{hole}))
	maps, err := datapath.OpenMaps(n.config.PinDir)
	if err != nil {
		t.Fatal(err)
	}
	defer maps.Close()
	for prefix, want := range map[netip.Prefix]datapath.AddressEntry{
		local.address().Prefix:  {Identity: local.row.Identity, Owner: 1},
		remote.address().Prefix: {Identity: remote.row.Identity, Owner: 2, Tunnel: m.nodes[1].row.Address},
		hole:                    {Owner: 1, Blackhole: true},
	} {
		want.Prefix = prefix
		if got, ok, err := maps.LookupAddress(prefix); err != nil || !ok || got != want {
			t.Errorf("%s is %+v, %v, %v; want %+v", prefix, got, ok, err, want)
		}
	}
	if got, ok, err := maps.LookupAddress(netip.MustParsePrefix("10.2.1.77/32")); ok || err != nil {
		t.Errorf("an address that isn't there is found: %+v, %v", got, err)
	}
}

// An address overrides a blackhole with the same prefix until it is deleted.
func TestBlackholeGivesWay(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	hole := netip.MustParsePrefix("10.2.0.0/16")
	row := identity.Address{
		ClusterID: 2, Prefix: hole, Identity: 2<<16 | 300, NodeAddress: netip.MustParseAddr("172.29.2.10"),
	}
	isHole := func() bool {
		entry, ok, err := n.dp.LookupAddress(hole)
		return ok && err == nil && entry.Blackhole
	}
	steps := []struct {
		name string
		do   func() error
		want bool
	}{
		{"set", func() error { return n.dp.SetBlackholes([]netip.Prefix{hole}) }, true},
		{"taken", func() error { return n.dp.Addresses().Update(t.Context(), row) }, false},
		{"set again", func() error { return n.dp.SetBlackholes([]netip.Prefix{hole}) }, false},
		{"given back", func() error { return n.dp.Addresses().Delete(t.Context(), row) }, true},
		{"unset", func() error { return n.dp.SetBlackholes(nil) }, false},
	}
	for _, s := range steps {
		must(t, s.do())
		if isHole() != s.want {
			t.Errorf("%s: blackhole is %v, want %v", s.name, !s.want, s.want)
		}
	}
}

func (n *node) shopTargets(pods ...*pod) (targets []lb.Target) {
	for _, p := range pods {
		targets = append(targets, n.shopTarget(p, l4.TCP), n.shopTarget(p, l4.UDP))
	}
	return targets
}

func all(identity.ClusterID) bool { return true }

func none[T any](func(T) bool) {}

func values[T any](rows []T) func(func(T) bool) { return slices.Values(rows) }

// The map has more entries than one batch of a scan.
func TestNextAgentFindsStaleAddressesAndBlackholes(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	kept := netip.MustParsePrefix("10.2.0.0/16")
	stale := netip.MustParsePrefix("fd00:3::/48")
	must(t, n.dp.SetBlackholes([]netip.Prefix{kept, stale}))
	rows := make([]identity.Address, 2500)
	for i := range rows {
		prefix := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 2, byte(i >> 8), byte(i)}), 32)
		rows[i] = identity.Address{
			ClusterID: 2, Prefix: prefix, Identity: 2<<16 | 300, NodeAddress: netip.MustParseAddr("172.29.2.10"),
		}
		must(t, n.dp.Addresses().Update(t.Context(), rows[i]))
	}

	n.upgrade()
	found, err := n.dp.Blackholes()
	slices.SortFunc(found, netip.Prefix.Compare)
	if err != nil || !slices.Equal(found, []netip.Prefix{kept, stale}) {
		t.Errorf("the next agent finds the blackholes %v, %v", found, err)
	}
	must(t, n.dp.SetBlackholes([]netip.Prefix{kept}))
	must(t, n.dp.Addresses().Prune(t.Context(), slices.Values(rows[1500:1501]), all))
	entries, err := n.dp.ListAddresses()
	if err != nil || len(entries) != 2 || entries[0].Prefix != kept || entries[1].Prefix != rows[1500].Prefix {
		t.Errorf("%d entries remain (%v), want %s and %s: %v",
			len(entries), err, kept, rows[1500].Prefix, entries[:min(len(entries), 5)])
	}
}
