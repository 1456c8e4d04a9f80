package bigtcp

import (
	"net"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"causeway/internal/dev/testenv"
)

// A node is a network namespace with a VXLAN device, and eth0 on a switch port.
type node struct {
	*testing.T
	tunnel  int
	repairs []string
}

// newNode moves the test's thread into the namespace. Both end with the test.
func newNode(t *testing.T) *node {
	testenv.Root(t)
	runtime.LockOSThread()
	ns, err := netns.New()
	n := &node{T: t}
	n.must(err)
	n.must(ns.Close())
	n.must(netlink.LinkAdd(&netlink.Vxlan{Name: "causeway0", FlowBased: true, Port: 4789}))
	vxlan := n.link("causeway0")
	n.must(netlink.LinkSetAlias(vxlan, "causeway tunnel"))
	n.tunnel = vxlan.Attrs().Index
	if vxlan.Attrs().TSOMaxSize < MaxSize {
		testenv.KernelLacks(t, "BIG TCP through VXLAN (Linux 7.3)")
	}
	n.must(netlink.LinkAdd(&netlink.Veth{Name: "eth0", PeerName: "port"}))
	n.must(limits{MaxSize, 0, MaxSize, 0}.set(&netlink.Handle{}, n.link("port")))
	n.up("eth0", "port")
	n.address("eth0", 1)
	return n
}

func (n *node) must(err error) {
	n.Helper()
	if err != nil {
		n.Fatal(err)
	}
}

func (n *node) link(name string) netlink.Link {
	n.Helper()
	l, err := netlink.LinkByName(name)
	n.must(err)
	return l
}

func (n *node) up(names ...string) {
	for _, name := range names {
		n.must(netlink.LinkSetUp(n.link(name)))
	}
	for _, name := range names {
		for deadline := time.Now().Add(30 * time.Second); n.link(name).Attrs().Flags&net.FlagRunning == 0; time.Sleep(time.Millisecond) {
			if time.Now().After(deadline) {
				n.Fatalf("%s is not running", name)
			}
		}
	}
}

func (n *node) address(name string, last byte) {
	n.must(netlink.AddrAdd(n.link(name), &netlink.Addr{IPNet: &net.IPNet{IP: net.IPv4(192, 0, 2, last), Mask: net.CIDRMask(32, 32)}}))
}

func (n *node) keeper(mode Mode) *Reconciler {
	return New(Config{Mode: mode, IPv4: true, Tunnel: n.tunnel})
}

// expect runs a pass, and checks the size and a part of the reason.
func (n *node) expect(k *Reconciler, encrypted string, size int, reason string) {
	n.Helper()
	n.must(k.Keep(nil, encrypted, func(_, thing string, repair func() error) bool {
		n.repairs = append(n.repairs, thing)
		return repair() == nil
	}))
	if s := k.State(); s.Size != size || !strings.Contains(s.Reason, reason) {
		n.Errorf("got size %d and reason %q, want %d and %q", s.Size, s.Reason, size, reason)
	}
}

func (n *node) expectLimits(name string, want limits) {
	n.Helper()
	if got := limitsOf(n.link(name)); got != want {
		n.Errorf("%s has the limits %v, want %v", name, got, want)
	}
}

func four(size int) limits { return limits{size, size, size, size} }

func TestAutoFollowsChanges(t *testing.T) {
	n := newNode(t)
	k := n.keeper(Auto)
	n.expect(k, "", MaxSize, "")
	n.expectLimits("causeway0", four(MaxSize))
	n.expectLimits("eth0", four(MaxSize-mark))

	n.expect(k, "tunnels are encrypted", 0, "encrypted")
	n.expectLimits("causeway0", four(legacySize))
	n.expectLimits("eth0", four(legacySize))

	n.must(netlink.LinkSetGSOMaxSize(n.link("port"), legacySize))
	n.expect(k, "", 0, "veth peer")
	n.must(limits{128 << 10, 0, 128 << 10, 0}.set(&netlink.Handle{}, n.link("port")))
	n.expect(k, "", 128<<10, "")

	n.must(netlink.LinkSetGSOMaxSize(n.link("eth0"), 32<<10))
	n.expect(k, "", 0, "eth0 takes at most 32 KiB (its configured gso_max_size)")
	n.expectLimits("eth0", limits{32 << 10, legacySize, 32 << 10, legacySize})
	if len(n.repairs) != 0 {
		t.Errorf("its own changes count as repairs: %q", n.repairs)
	}
}

func TestRepairsExternalChanges(t *testing.T) {
	n := newNode(t)
	k := n.keeper(Auto)
	n.expect(k, "", MaxSize, "")
	n.must(netlink.LinkSetGSOMaxSize(n.link("causeway0"), legacySize))
	for range 2 {
		n.expect(k, "", MaxSize, "")
	}
	n.expectLimits("causeway0", four(MaxSize))
	if len(n.repairs) != 1 {
		t.Errorf("repairs: %q, want one", n.repairs)
	}
}

func TestReportsAnUnreachablePod(t *testing.T) {
	n := newNode(t)
	n.must(netlink.LinkAdd(&netlink.Veth{Name: "cw0", PeerName: "pod"}))
	n.must(netlink.LinkSetAlias(n.link("cw0"), "causeway pod 10.1.1.4"))
	k := n.keeper(Auto)
	if err := k.Keep([]Pod{{Index: n.link("cw0").Attrs().Index, NetNS: t.TempDir() + "/gone"}}, "", nil); err == nil || len(k.Problems()) != 1 {
		t.Errorf("got the error %v and the problems %q, want one of each", err, k.Problems())
	}
	n.expect(k, "", MaxSize, "")
	if len(k.Problems()) != 0 {
		t.Errorf("problems without the pod: %q", k.Problems())
	}
}

func TestRaisesThePortsOfABridge(t *testing.T) {
	n := newNode(t)
	n.must(netlink.LinkAdd(&netlink.Bridge{Name: "br0"}))
	n.must(netlink.LinkAdd(&netlink.Veth{Name: "eth1", MasterIndex: n.link("br0").Attrs().Index, PeerName: "port1"}))
	n.up("br0", "eth1", "port1")
	n.address("br0", 2)
	n.expect(n.keeper(Auto), "", MaxSize, "")
	n.expectLimits("br0", four(MaxSize-mark))
	n.expectLimits("eth1", four(MaxSize-mark))
	n.expectLimits("port1", four(legacySize))
}

func TestLeavesForeignInterfacesAsTheyWere(t *testing.T) {
	n := newNode(t)
	before := limits{legacySize, 70000, 256 << 10, legacySize}
	n.must(before.set(&netlink.Handle{}, n.link("eth0")))
	for name, undo := range map[string]func(){
		"a later agent with off": func() { n.expect(n.keeper(Off), "", 0, "off") },
		"uninstall":              func() { n.must(Remove()) },
	} {
		t.Log(name)
		n.expect(n.keeper(On), "", MaxSize, "")
		n.expectLimits("eth0", limits{MaxSize - mark, 70000, 256 << 10, MaxSize - mark})
		undo()
		n.expectLimits("eth0", before)
		n.expectLimits("port", limits{MaxSize, legacySize, MaxSize, legacySize})
	}
}
