package datapath_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/datapath/bigtcp"
	"causeway/identity"
	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/settle"
	tunnelhost "causeway/tunnel/host"
	"causeway/tunnel/underlay"
	tunnelvxlan "causeway/tunnel/vxlan"
)

func TestMain(m *testing.M) {
	serveIfAsked()
	checkIfAsked()

	// Package net probes the IP stack once. In a namespace whose loopback is down, it would
	// conclude that sockets cannot be dual-stack.
	if probe, err := net.ListenPacket("udp", ":0"); err == nil {
		probe.Close()
	}

	// Each test's nodes have hundreds of MiB of maps, so the default must not
	// grow with the CPUs.
	if err := flag.Set("test.parallel", "3"); err != nil {
		panic(err)
	}
	os.Exit(m.Run())
}

// namespace is an anonymous network namespace, which disappears when it is closed.
type namespace struct{ handle netns.NsHandle }

func newNamespace(t testing.TB) namespace {
	t.Helper()
	ns := namespace{}
	onThread(func() {
		var err error
		if ns.handle, err = netns.New(); err != nil {
			t.Errorf("making a network namespace: %v", err)
			return
		}
		settle.DisableDAD(t)
	})
	if t.Failed() {
		t.FailNow()
	}
	t.Cleanup(func() { ns.handle.Close() })
	return ns
}

// do runs f on a thread in the namespace.
func (n namespace) do(t testing.TB, f func()) {
	t.Helper()
	onThread(func() {
		if err := netns.Set(n.handle); err != nil {
			t.Errorf("entering a network namespace: %v", err)
			return
		}
		f()
	})
}

// path returns a path to the namespace that is valid in this process.
func (n namespace) path() string { return fmt.Sprintf("/proc/self/fd/%d", int(n.handle)) }

// onThread runs f on a dedicated thread, which exits with f.
func onThread(f func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		f()
	}()
	<-done
}

// mesh is a few nodes on one underlay, each with real devices in its own namespace.
type mesh struct {
	t        testing.TB
	underlay namespace
	nodes    []*node
	options  options
}

type options struct {
	clsact bool
	// bare omits the datapath.
	bare bool
	// encrypted prepares nodes and pods for WireGuard; see newEncryptedMesh.
	encrypted bool
	// outside makes nodes serve external clients; see outside_test.go.
	outside bool
	// underlay6 selects an IPv6 underlay.
	underlay6 bool
	// chained means that another CNI plugin connects the pods.
	chained bool
	// numbered routes clusters by address; see numberedmesh_test.go.
	numbered bool
	// handover gives numbered clusters real IPs, which the underlay routes too.
	handover bool
	// sameRanges gives all nodes the same pod range, and aliases for the others'.
	sameRanges bool
	// native enables native routing. It needs outside.
	native bool
	// noFlows disables flows.
	noFlows bool
	// dual gives nodes an address in the other family too.
	dual bool
	// ranges lists the IP families of the nodes' pod ranges. The default is IPv4.
	ranges []int
}

// variants returns all variants of a test in the release tier, and otherwise only
// the usual ones. Each loads the programs anew, which takes most of a test's time.
func variants[V any](t *testing.T, all map[string]V, usual ...string) map[string]V {
	t.Helper()
	chosen := map[string]V{}
	for _, name := range usual {
		variant, ok := all[name]
		if !ok {
			t.Fatalf("the test has no variant %q", name)
		}
		chosen[name] = variant
	}

	if testenv.Includes(t, testenv.TierRelease) {
		return all
	}
	return chosen
}

// eachFamily runs a test in an IPv4-only mesh, and in the release tier in an IPv6-only one too.
func eachFamily(t *testing.T, test func(t *testing.T, opts options)) {
	t.Run("IPv4", func(t *testing.T) { test(t, options{}) })
	if testenv.Includes(t, testenv.TierRelease) {
		t.Run("IPv6", func(t *testing.T) { test(t, allIPv6) })
	}
}

// bothFamilies is eachFamily with IPv6 in every tier, for the main test of a path.
func bothFamilies(t *testing.T, test func(t *testing.T, opts options)) {
	t.Run("IPv4", func(t *testing.T) { test(t, options{}) })
	t.Run("IPv6", func(t *testing.T) { test(t, allIPv6) })
}

var allIPv6 = options{underlay6: true, ranges: []int{6}}

// eachVariant runs a test for each attach mode and IP family of the tier.
func eachVariant(t *testing.T, test func(t *testing.T, opts options)) {
	eachAttachment(t, func(t *testing.T, attachment options) {
		eachFamily(t, func(t *testing.T, opts options) {
			opts.clsact = attachment.clsact
			test(t, opts)
		})
	})
}

// underlayAddress returns the address of a cluster's ith node.
func (o options) underlayAddress(id identity.ClusterID, i int) netip.Addr {
	if o.underlay6 {
		return netip.MustParseAddr(fmt.Sprintf("fd00:29::%x:%x", int(id), 10+i))
	}
	return netip.AddrFrom4([4]byte{172, 29, byte(id), byte(10 + i)})
}

// podRanges returns the pod ranges of a cluster's ith node.
func (o options) podRanges(id identity.ClusterID, i int) (ranges []netip.Prefix) {
	if o.sameRanges {
		id = 1
		i = 1
	}
	for _, family := range o.ranges {
		if family == 6 {
			ranges = append(ranges, netip.MustParsePrefix(fmt.Sprintf("fd00:10:%x:%x::/64", int(id), i)))
		} else {
			ranges = append(ranges, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(id), byte(i), 0}), 24))
		}
	}
	return ranges
}

type node struct {
	mesh    *mesh
	ns      namespace
	row     identity.Node
	port    string // name of the bridge's port
	device  tunnelvxlan.Device
	config  datapath.Config
	dp      *datapath.Datapath
	routes  *tunnelhost.Routes
	pods    []*pod
	cgroups string
	// wireGuard is the name of the node's WireGuard devices without the slot
	// number, or empty if it has none.
	wireGuard string
}

type pod struct {
	node *node
	ns   namespace
	row  identity.Endpoint
	link datapath.PodLink
}

func (p *pod) addr() netip.Addr { return p.row.Address }

// underlayMTU is the MTU of the links between the nodes, in bytes.
const underlayMTU = 1500

// podMTU is the pod MTU on an IPv4 underlay.
const podMTU = 1450

// podMTU returns the pod MTU, for tunnels between underlay or tunnel addresses.
func (o options) podMTU() int {
	if o.encrypted {
		return underlay.EncryptedPodMTU(underlayMTU, o.underlayAddress(1, 1), o.podRanges(1, 1)[0].Addr())
	}
	if o.underlay6 || (len(o.ranges) > 0 && o.ranges[0] == 6) {
		return podMTU - 20
	}
	return podMTU
}

// newMesh creates a node for each cluster ID, on an underlay with an MTU of 1500.
func newMesh(t testing.TB, opts options, clusters ...identity.ClusterID) *mesh {
	t.Helper()
	testenv.Root(t)
	if opts.ranges == nil {
		opts.ranges = []int{4}
	}
	m := &mesh{t: t, underlay: newNamespace(t), options: opts}
	m.underlay.do(t, func() {
		must(t, netlink.LinkAdd(&netlink.Bridge{LinkAttrs: attrs("br0")}))
		up(t, "br0")
	})
	for i, id := range clusters {
		m.addNode(i, id)
	}
	if !opts.bare {
		m.loadAll()
	}
	for _, n := range m.nodes {
		awaitReady(t, n.ns) // awaitUnderlay does not probe the other family.
		n.awaitUnderlay()
		if opts.numbered {
			n.learnNumbered()
		} else {
			n.learn()
		}
	}
	return m
}

// awaitReady waits until the namespaces' new links and addresses accept packets.
func awaitReady(t testing.TB, spaces ...namespace) {
	t.Helper()
	for _, ns := range spaces {
		ns.do(t, func() { settle.Links(t) })
	}
}

// awaitUnderlay waits until the bridge forwards for the node, which takes up to a second after its link came up.
func (n *node) awaitUnderlay() {
	t := n.mesh.t
	t.Helper()
	for _, other := range n.mesh.nodes {
		to := netip.AddrPortFrom(other.row.Address, 9)
		n.ns.do(t, func() {
			for range 200 {
				// Nothing listens there, so a refusal proves that the packet
				// arrived.
				if _, err := net.DialTimeout("tcp", to.String(),
					20*time.Millisecond); errors.Is(err, unix.ECONNREFUSED) {
					return
				}
			}
			t.Errorf("%s doesn't reach %s on the underlay", n.row.Name, to)
		})
	}
}

func (m *mesh) addNode(i int, id identity.ClusterID) {
	t := m.t
	t.Helper()
	n := &node{mesh: m, ns: newNamespace(t), port: fmt.Sprintf("port%d", i), row: identity.Node{
		Cluster: fmt.Sprintf("cluster%d", id), ClusterID: id, Name: fmt.Sprintf("node%d", i),
		Address:  m.options.underlayAddress(id, i),
		PodCIDRs: m.options.podRanges(id, i),
	}}
	if m.options.numbered && id != ordinaryCluster {
		n.row.PodCIDRs = nil
		n.row.Number = uint16(i + 1)
		n.row.Families = []identity.Family{identity.FamilyOf(n.row.Address)}
	}
	if m.options.dual {
		other := m.options
		other.underlay6 = !other.underlay6
		n.row.OtherAddress = other.underlayAddress(id, i)
	}
	m.nodes = append(m.nodes, n)
	m.underlay.do(t, func() {
		// A real network sees only segments, so it does not limit BIG TCP.
		wide := attrs(n.port)
		wide.GSOMaxSize = bigtcp.MaxSize
		wide.GSOIPv4MaxSize = bigtcp.MaxSize
		must(t, netlink.LinkAdd(&netlink.Veth{
			LinkAttrs: wide, PeerName: "eth0", PeerNamespace: netlink.NsFd(int(n.ns.handle)),
		}))
		br, err := netlink.LinkByName("br0")
		must(t, err)
		port, err := netlink.LinkByName(n.port)
		must(t, err)
		must(t, netlink.LinkSetMaster(port, br))
		up(t, n.port)
	})
	n.ns.do(t, func() {
		up(t, "lo")
		up(t, "eth0")
		eth0, err := netlink.LinkByName("eth0")
		must(t, err)
		for _, a := range []netip.Addr{n.row.Address, n.row.OtherAddress} {
			bits := 16
			if a.Is6() {
				bits = 64
			}
			if a.IsValid() {
				must(t, netlink.AddrAdd(eth0, &netlink.Addr{
					IPNet: ipNet(netip.PrefixFrom(a, bits)), Flags: unix.IFA_F_NODAD,
				}))
			}
		}
	})
	if m.options.bare {
		return
	}
	n.ns.do(t, func() {
		cfg := tunnelvxlan.Config{Address: n.row.Address}
		if m.options.encrypted {
			cfg.MTU = m.options.podMTU()
		}
		var err error
		n.device, err = tunnelvxlan.Ensure(cfg)
		must(t, err)
		sysctl(t, "net/ipv6/conf/"+tunnelvxlan.DefaultName+"/addr_gen_mode", "1")
		sysctl(t, "net/ipv6/conf/"+tunnelvxlan.DefaultName+"/disable_ipv6", "0")
		n.routes, err = tunnelhost.NewRoutes(n.device, n.row.Address, n.row.OtherAddress)
		must(t, err)
	})
	t.Cleanup(func() { n.routes.Close() })
	n.cgroups = newCgroup(t)
	n.config = datapath.Config{
		PinDir: filepath.Join(mountBPF(t), "causeway"), CgroupPath: n.cgroups, ClusterID: id,
		NodeAddress: n.row.Address, NodeOther: n.row.OtherAddress, PodSide: n.row.PodSide(),
		VXLANIndex: n.device.Index, PodMTU: m.options.podMTU(), ForceClsact: m.options.clsact,
		Chained: m.options.chained || n.row.Numbered(), NativeRouting: m.options.native,
		DisableFlows: m.options.noFlows, Numbered: n.row.Numbered(), Handover: m.options.handover,
	}
	if sides := n.row.PodSides(); len(sides) > 1 {
		n.config.PodSideOther = sides[1]
	}
	if m.options.encrypted {
		n.config.Tunnel = [identity.TunnelSlots]netip.Addr{n.row.TunnelAddress(0), n.row.TunnelAddress(1)}
	}
	if m.options.encrypted || m.options.outside {
		n.config.UnderlayIndex = n.linkIndex("eth0")
	}
}

// loadSlots limits the loads of all new meshes, so that they don't starve the running tests.
var loadSlots = make(chan struct{}, runtime.NumCPU())

// loadAll loads the nodes' datapaths concurrently. The verifier uses one CPU, so a test
// that cannot run in parallel would leave the others idle.
func (m *mesh) loadAll() {
	t := m.t
	t.Helper()
	var loads sync.WaitGroup
	for _, n := range m.nodes {
		loadSlots <- struct{}{}
		loads.Go(func() {
			defer func() { <-loadSlots }()
			n.tryLoad()
		})
	}
	loads.Wait()

	for _, n := range m.nodes {
		if n.dp != nil {
			t.Cleanup(func() { must(t, n.dp.Close()) })
		}
	}
	if t.Failed() {
		t.FailNow()
	}
}

// load loads the datapath, as a starting agent does.
func (n *node) load() {
	t := n.mesh.t
	t.Helper()
	n.tryLoad()
	if t.Failed() {
		t.FailNow()
	}
}

// tryLoad is load for any goroutine: a failure does not end the test.
func (n *node) tryLoad() {
	t := n.mesh.t
	t.Helper()
	n.ns.do(t, func() {
		var err error
		n.dp, err = datapath.Load(n.config)
		must(t, err)
	})
}

// learn programs all other nodes on this one.
func (n *node) learn() {
	ctx := context.Background()
	for _, other := range n.mesh.nodes {
		if n.mesh.options.bare || other == n {
			continue
		}
		must(n.mesh.t, n.dp.Tunnels().Update(ctx, n.tunnelTo(other)))
		must(n.mesh.t, n.routes.Update(ctx, n.ownRoutes(other)))
		n.ns.do(n.mesh.t, func() { n.routeIPv6(other) })
		must(n.mesh.t, n.dp.Addresses().Update(ctx, other.address()))
		if a := other.row.OtherAddress; a.IsValid() {
			row := other.address()
			row.Prefix = netip.PrefixFrom(a, a.BitLen())
			must(n.mesh.t, n.dp.Addresses().Update(ctx, row))
		}
	}
}

// ownRoutes is tunnelTo with only the ranges that the node's own processes can
// reach: those in the families of its addresses.
func (n *node) ownRoutes(other *node) identity.Tunnel {
	row := n.tunnelTo(other)
	row.PodCIDRs = slices.DeleteFunc(slices.Clone(row.PodCIDRs), func(p netip.Prefix) bool {
		return p.Addr().Is4() != n.row.Address.Is4() && !n.row.OtherAddress.IsValid()
	})
	return row
}

// routeIPv6 makes the other's IPv6 ranges reachable for the node's own processes.
func (n *node) routeIPv6(other *node) {
	for _, p := range n.tunnelTo(other).PodCIDRs {
		if p.Addr().Is6() && n.row.Address.Is6() {
			must(n.mesh.t, netlink.RouteReplace(&netlink.Route{
				LinkIndex: n.device.Index, Dst: ipNet(p), Src: n.row.Address.AsSlice(),
			}))
		}
	}
}

// tunnelTo returns the row for an unencrypted tunnel to another node.
func (n *node) tunnelTo(other *node) identity.Tunnel {
	named, err := n.aliasesOf(other).LocalNode(other.row)
	must(n.mesh.t, err)
	return identity.Tunnel{
		Cluster: other.row.Cluster, ClusterID: other.row.ClusterID, Node: other.row.Name, Mode: identity.TunnelPlain,
		Address:  other.row.Address,
		PodCIDRs: named.PodCIDRs, RealPodCIDRs: named.RealPodCIDRs, Local: n.row.Address, Remote: other.row.Address,
		MTU: n.mesh.options.podMTU(),
	}
}

// learnRanges programs every node's pod ranges on every node, including itself.
func (m *mesh) learnRanges() {
	m.t.Helper()
	for _, n := range m.nodes {
		for _, owner := range m.nodes {
			for _, row := range owner.podRanges() {
				must(m.t, n.dp.Addresses().Update(context.Background(), row))
			}
		}
	}
}

// podRange returns the row of the node's first pod range.
func (n *node) podRange() identity.Address { return n.podRanges()[0] }

// podRanges returns the rows of the node's pod ranges.
func (n *node) podRanges() (rows []identity.Address) {
	for _, p := range n.row.PodCIDRs {
		a := n.address()
		a.Prefix = p
		a.Identity = identity.Unknown
		rows = append(rows, a)
	}
	return rows
}

// inRange returns an address of the node's first pod range, by its last byte.
func (n *node) inRange(last byte) netip.Addr { return inRange(n.row.PodCIDRs[0], last) }

func inRange(p netip.Prefix, last byte) netip.Addr {
	b := p.Addr().AsSlice()
	b[len(b)-1] = last
	a, _ := netip.AddrFromSlice(b)
	return a
}

// addPod connects a pod to the node, with an address from each of its ranges,
// and publishes it to all nodes.
func (n *node) addPod(local uint16) *pod {
	t := n.mesh.t
	t.Helper()
	p := &pod{node: n, ns: newNamespace(t)}
	number := byte(10 + len(n.pods))
	p.row = identity.Endpoint{
		Namespace: "default", Name: fmt.Sprintf("pod%d", len(n.pods)), Address: n.inRange(number),
		Identity: identity.Compose(n.row.ClusterID, local), HostLink: fmt.Sprintf("cw%d", len(n.pods)),
		MTU: n.mesh.options.podMTU(),
	}
	if len(n.row.PodCIDRs) > 1 {
		p.row.Address6 = inRange(n.row.PodCIDRs[1], number)
	}
	n.pods = append(n.pods, p)
	n.ns.do(t, func() {
		var err error
		p.link, err = datapath.CreatePodLink(datapath.PodLinkConfig{
			NetNS: p.ns.path(), HostLink: p.row.HostLink, Address: p.row.Address,
			Address6: p.row.Address6, MTU: p.row.MTU,
		})
		must(t, err)
		p.row.IfIndex = p.link.IfIndex
		p.row.MAC = p.link.MAC
		p.row.HostMAC = p.link.HostMAC
		must(t, n.dp.Endpoints().Update(context.Background(), p.row))
	})
	awaitReady(t, p.ns)
	for _, other := range n.mesh.nodes {
		p.publishTo(other)
	}
	return p
}

// publishTo programs the pod's addresses on a node.
func (p *pod) publishTo(n *node) {
	for _, a := range p.row.Addresses() {
		row := p.address()
		row.Prefix = netip.PrefixFrom(n.aliasesOf(p.node).Local(a), a.BitLen())
		must(n.mesh.t, n.dp.Addresses().Update(context.Background(), row))
	}
}

// address returns the row of the node's own address.
func (n *node) address() identity.Address {
	return identity.Address{
		Cluster: n.row.Cluster, ClusterID: n.row.ClusterID,
		Prefix:   netip.PrefixFrom(n.row.Address, n.row.Address.BitLen()),
		Identity: identity.RemoteNode, Node: n.row.Name, NodeAddress: n.row.Address,
	}
}

// address returns the row of the pod's first address.
func (p *pod) address() identity.Address {
	return identity.Address{
		Cluster: p.node.row.Cluster, ClusterID: p.node.row.ClusterID,
		Prefix:   netip.PrefixFrom(p.row.Address, p.row.Address.BitLen()),
		Identity: p.row.Identity, Node: p.node.row.Name, NodeAddress: p.node.row.Address, Endpoint: p.row.ID(),
	}
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

// drops returns how many packets the node has dropped for the reason.
func (n *node) drops(reason string) (packets uint64) {
	all, err := n.dp.Drops()
	must(n.mesh.t, err)
	for _, d := range all {
		if d.Reason == reason {
			packets += d.Packets
		}
	}
	return packets
}

func attrs(name string) netlink.LinkAttrs {
	a := netlink.NewLinkAttrs()
	a.Name = name
	return a
}

func up(t testing.TB, name string) {
	t.Helper()
	link, err := netlink.LinkByName(name)
	must(t, err)
	must(t, netlink.LinkSetUp(link))
}

// mountBPF mounts a bpffs for the test.
func mountBPF(t testing.TB) string {
	t.Helper()
	dir := t.TempDir()
	if err := unix.Mount("bpf", dir, "bpf", 0, ""); err != nil {
		t.Fatalf("mounting a bpf file system: %v", err)
	}
	t.Cleanup(func() { must(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

func newCgroup(t testing.TB) string {
	t.Helper()
	root, err := datapath.CgroupRoot()
	if err != nil {
		t.Fatal(err)
	}
	dir, err := os.MkdirTemp(root, "causeway-test-")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { must(t, os.Remove(dir)) })
	return dir
}

// join puts this process into the node's cgroup until the test ends, so that its sockets are translated.
func (n *node) join() {
	t := n.mesh.t
	t.Helper()
	// This affects all running tests. Setenv panics in a parallel one.
	t.Setenv("CAUSEWAY_TEST_CGROUP", n.cgroups)
	root, err := datapath.CgroupRoot()
	must(t, err)
	own, err := os.ReadFile("/proc/self/cgroup")
	must(t, err)
	home := root
	for line := range strings.Lines(string(own)) {
		if path, ok := strings.CutPrefix(line, "0::"); ok {
			home = filepath.Join(root, strings.TrimSpace(path))
		}
	}
	must(t, os.WriteFile(filepath.Join(n.cgroups, "cgroup.procs"), []byte("0"), 0o644))
	t.Cleanup(func() { must(t, os.WriteFile(filepath.Join(home, "cgroup.procs"), []byte("0"), 0o644)) })
}

// must reports an error without ending the goroutine, which may not be the test's.
func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Errorf("%v", err)
	}
}

// sysctl sets a sysctl of the thread's network namespace.
func sysctl(t testing.TB, name, value string) {
	t.Helper()
	must(t, os.WriteFile(filepath.Join("/proc/sys", name), []byte(value), 0o644))
}
