package datapath_test

import (
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/vishvananda/netlink"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	tunnelhost "causeway/tunnel/host"
)

// nativeShop has a node port on entry, whose backend is on another node, and native paths
// in both directions.
type nativeShop struct {
	entry   *node
	backend *pod
	client  externalHost
	// out is the path from entry, and back the one to it.
	out, back datapath.NativePath
}

func newNativeShop(t *testing.T, opts options) nativeShop {
	opts.native = true
	opts.outside = true
	m := newMesh(t, opts, 1, 1)
	m.learnRanges()
	s := nativeShop{entry: m.nodes[0], backend: m.nodes[1].addPod(900).serveIdentify(), client: newClient(t, m)}
	s.entry.openOutside(s.entry.nodePort(), false, s.backend)
	s.out, s.back = s.entry.addPod(trusted).sendNatively(t, s.backend.node), s.backend.sendNatively(t, s.entry)
	for _, n := range m.nodes {
		n.computeChecksums()
	}
	return s
}

// wantTunneled exchanges data, and checks which of the two nodes tunnels it.
func (s nativeShop) wantTunneled(t *testing.T, what string, conn net.Conn, requests, replies bool) {
	t.Helper()
	const size = 64 << 10
	outlastNativeCache()
	must(t, conn.SetDeadline(time.Now().Add(10*packetTimeout)))
	exchange(t, conn, 1)

	out := s.entry.vxlanBytes()
	back := s.backend.node.vxlanBytes()
	exchange(t, conn, size)
	out, back = s.entry.vxlanBytes()-out, s.backend.node.vxlanBytes()-back
	if (out >= size) != requests || (back >= size) != replies {
		t.Errorf("%s: the tunnel has carried %d bytes of requests and %d of replies", what, out, back)
	}
}

func TestNativeNodePort(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		s := newNativeShop(t, opts)
		there := s.backend.node
		here := s.entry.row.Address
		_, conn := s.client.ask(t, "tcp", s.entry.nodePort())
		defer conn.Close()
		s.wantTunneled(t, "with both paths", conn, false, false)

		must(t, s.entry.dp.Native().SetPath(there.row.Address, datapath.NativePath{}))
		s.wantTunneled(t, "without a path from the entry node", conn, true, false)
		must(t, s.entry.dp.Native().SetPath(there.row.Address, s.out))

		expired := s.back
		expired.Expires = [2]time.Time{}
		must(t, there.dp.Native().SetPath(here, expired))
		s.wantTunneled(t, "after the backend's lease", conn, true, true)

		sideless := s.back
		sideless.Sides = [2]netip.Addr{}
		must(t, there.dp.Native().SetPath(here, sideless))
		s.wantTunneled(t, "without the entry node's pod-side addresses", conn, true, true)

		must(t, there.dp.Native().SetPath(here, s.back))
		s.wantTunneled(t, "with both paths again", conn, false, false)
		if unwanted := unwantedDrops(s.entry, there); len(unwanted) != 0 {
			t.Errorf("packets were dropped: %v", unwanted)
		}
	})
}

// Only the tunnel carries a client's address, so no native packet from a node opens a connection.
func TestNativeNodePortOpensNoConnection(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	t.Parallel()
	s := newNativeShop(t, options{})
	forger := s.client.ns
	forger.do(t, func() {
		addAddr(t, "eth0", netip.PrefixFrom(s.entry.podSide(), 32))
		must(t, netlink.RouteAdd(&netlink.Route{
			Dst: host(s.backend.addr()), Gw: s.backend.node.row.Address.AsSlice(), Src: s.entry.podSide().AsSlice(),
		}))
	})
	at := netip.AddrPortFrom(s.backend.addr(), 7080)
	s.backend.node.dropsSYN(t, "a SYN from a pod-side address", forger, at, datapath.DropSpoofedAddress)
}

// The entry node's own sockets may have a port that the backend's node takes for one of NAT.
func TestNativeReplyToAHostSocket(t *testing.T) {
	t.Parallel()
	s := newNativeShop(t, options{})
	var conn net.Conn
	s.entry.ns.do(t, func() {
		sysctl(t, "net/ipv4/conf/all/rp_filter", "1")
		local, err := tunnelhost.NewLocalAddresses(s.entry.row.Address, s.entry.row.PodSides())
		must(t, err)
		must(t, local.Close())
		dialer := net.Dialer{Timeout: packetTimeout, LocalAddr: &net.TCPAddr{IP: s.entry.podSide().AsSlice(), Port: 2000}}
		conn, err = dialer.Dial("tcp", netip.AddrPortFrom(s.backend.addr(), 7080).String())
		must(t, err)
	})
	if conn == nil {
		t.FailNow()
	}
	defer conn.Close()
	_, err := readServedBy(conn)
	must(t, err)
	s.wantTunneled(t, "a host socket", conn, true, false)
}
