package datapath_test

import (
	"fmt"
	"net"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"github.com/cilium/ebpf"
	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/datapath/ciliummaps"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// Native routes stand in for ClusterMesh. Whatever the two nodes' stages, both
// directions of a connection take the mesh that the client's node has chosen.
func TestHandover(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		const standby, active, finished = 0, 1, 2
		opts.numbered = true
		opts.handover = true
		m := newMesh(t, opts, 1, 2)
		east := m.nodes[0]
		west := m.nodes[1]
		client := east.startPod(opts.inSubnet(101), 300).publish()
		server := west.startPod(opts.inSubnet(102), 300).publish()
		at := netip.AddrPortFrom(server.addr(), 7000)
		server.ns.do(t, func() { serveEcho(t, at) })
		var stages [2]int
		set := func(ofClient, ofServer int) {
			stages = [2]int{ofClient, ofServer}
			for i, stage := range stages {
				must(t, m.nodes[i].dp.Tunnels().SetHandover(stage >= active, stage == finished))
			}
		}
		counters := func() (s netlink.LinkStatistics) {
			east.ns.do(t, func() {
				link, err := netlink.LinkByIndex(east.device.Index)
				must(t, err)
				s = *link.Attrs().Statistics
			})
			return s
		}
		check := func(conn net.Conn, tunneled bool) {
			t.Helper()
			const size = 1000
			before := counters()
			exchange(t, conn, size)
			after := counters()
			if tx, rx := after.TxBytes-before.TxBytes, after.RxBytes-before.RxBytes; tx >= size != tunneled || rx >= size != tunneled {
				t.Errorf("%s at stages %v: the tunnel sent %d bytes and received %d, want tunneled=%t",
					conn.LocalAddr().Network(), stages, tx, rx, tunneled)
			}
		}
		// While a peer is being connected, its pods may be known before its nodes.
		must(t, east.dp.Tunnels().Delete(t.Context(), east.numberedTunnelTo(west)))
		early, err := client.ns.dial(t, "tcp", at)
		must(t, err)
		defer early.Close()
		must(t, east.dp.Tunnels().Update(t.Context(), east.numberedTunnelTo(west)))

		open := map[net.Conn]bool{early: false}
		for i := range 9 {
			set(i/3, i%3)
			for _, network := range []string{"tcp", "udp"} {
				conn, err := client.ns.dial(t, network, at)
				must(t, err)
				defer conn.Close()
				check(conn, stages[0] != standby)
				if network == "tcp" {
					open[conn] = stages[0] != standby
				}
			}
		}
		for _, stage := range []int{standby, active, finished} {
			set(stage, active)
			for conn, tunneled := range open {
				check(conn, tunneled || stage == finished)
			}
		}
	})
}

// nftables stands in for Cilium, which translates the packets to a Service in standby.
func TestHandoverSockets(t *testing.T) {
	testenv.Tools(t, "nft")
	eachFamily(t, func(t *testing.T, opts options) {
		opts.numbered = true
		opts.handover = true
		m := newMesh(t, opts, 1, 2)
		east := m.nodes[0]
		west := m.nodes[1]
		client := east.startPod(opts.inSubnet(101), 300).publish()
		server := west.startPod(opts.inSubnet(102), 300).publish()
		backend := netip.AddrPortFrom(server.addr(), 7080)
		family := "ip"
		service := netip.MustParseAddrPort("10.96.0.10:80")
		if opts.underlay6 {
			service = netip.MustParseAddrPort("[fd00:96::10]:80")
			family = "ip6"
		}
		server.ns.do(t, func() { serveEcho(t, backend) })
		east.ns.do(t, func() {
			rules := fmt.Sprintf("table %s cilium { chain lb { type nat hook prerouting priority -100; "+
				"tcp dport 80 dnat to %s; }; }", family, backend)
			if out, err := exec.Command("nft", rules).CombinedOutput(); err != nil {
				t.Errorf("nft: %v: %s", err, out)
			}
		})
		f := shopFrontend(l4.TCP, lb.AffinityNone)
		f.Address, f.Port = service.Addr(), service.Port()
		must(t, east.dp.Targets().Update(t.Context(), lb.Target{
			Port: f.ServicePort, Address: backend.Addr(), Number: backend.Port(),
			Cluster: west.row.Cluster, ClusterID: uint8(west.row.ClusterID),
		}))
		east.join()

		var open []net.Conn
		dial := func(ns namespace, d net.Dialer, network string, to netip.AddrPort) netip.AddrPort {
			t.Helper()
			var conn net.Conn
			var err error
			d.Timeout = packetTimeout
			ns.do(t, func() { conn, err = d.Dial(network, to.String()) })
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			open = append(open, conn)
			for _, conn := range open {
				exchange(t, conn, 100)
			}
			return netip.MustParseAddrPort(conn.LocalAddr().String())
		}
		// Of two ports, connect() takes the first if it can.
		connect := func(takenOver bool, port uint16) uint16 {
			t.Helper()
			f.PolicyOnly = !takenOver
			must(t, east.dp.Frontends().Update(t.Context(), f))
			client.ns.do(t, func() { sysctl(t, "net/ipv4/ip_local_port_range", fmt.Sprint(port, port+1)) })
			return dial(client.ns, net.Dialer{Control: reuseAddress}, "tcp", service).Port()
		}
		before := connect(false, 40001)
		ours := connect(true, before)
		if after := connect(false, ours); ours == before || after == ours {
			t.Errorf("the source ports are %d in standby, %d after the takeover and %d after the undo", before, ours, after)
		}

		// Without a port to reserve, connections still work, and are counted. Sockets that
		// allow reuse must not be taken for free ports.
		client.ns.do(t, func() {
			for port := 32769; port < 61000; port += 2 {
				fd, err := unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
				must(t, err)
				if err != nil {
					return
				}
				t.Cleanup(func() { unix.Close(fd) })
				must(t, unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1))
				_ = unix.Bind(fd, &unix.SockaddrInet6{Port: port}) // Some are in use.
			}
		})
		if port, n := connect(true, 20000), east.dp.Tunnels().UnreservedPorts(); port != 20000 || n != 1 {
			t.Errorf("without free ports: got port %d and the count %d, want 20000 and 1", port, n)
		}

		// The host's sockets are listed unless they are taken over.
		want := []datapath.HostSocket{{Local: dial(east.ns, net.Dialer{}, "tcp", backend), Remote: backend}}
		must(t, east.dp.Tunnels().SetHandover(true, false))
		dial(east.ns, net.Dialer{}, "tcp", backend)
		dial(east.ns, net.Dialer{LocalAddr: &net.TCPAddr{IP: east.row.Address.AsSlice()}}, "tcp", backend)
		want = append(want, datapath.HostSocket{Local: dial(east.ns, net.Dialer{}, "udp", backend), Remote: backend, UDP: true})
		east.ns.do(t, func() {
			got, err := datapath.RoutedHostSockets()
			if err != nil || len(got) != 2 || !slices.Contains(got, want[0]) || !slices.Contains(got, want[1]) {
				t.Errorf("got the host sockets %v and error %v, want %v", got, err, want)
			}
		})
	})
}

func TestCiliumIPCache(t *testing.T) {
	testenv.Root(t)
	dir := mountBPF(t)
	m, err := ebpf.NewMap(&ebpf.MapSpec{Type: ebpf.LPMTrie, KeySize: 24, ValueSize: 24, MaxEntries: 3, Flags: unix.BPF_F_NO_PREALLOC})
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close()
	must(t, m.Pin(dir+"/cilium_ipcache_v2"))
	must(t, m.Put([24]byte{32, 7: 1}, [6]uint32{2}))                // the world
	must(t, m.Put([24]byte{48, 7: 1, 10, 3}, [6]uint32{1<<24 + 1})) // a policy's CIDR
	must(t, m.Put([24]byte{64, 7: 1, 10, 2, 0, 5}, [6]uint32{2<<16 + 300}))
	for list, want := range map[string]bool{"": false, "10.2.0.6 10.2.0.5": false, "10.2.0.6 10.3.0.1 fd00::1": true} {
		var ips []netip.Addr
		for ip := range strings.FieldsSeq(list) {
			ips = append(ips, netip.MustParseAddr(ip))
		}
		if got, err := ciliummaps.LacksPods(dir, slices.Values(ips)); got != want || err != nil {
			t.Errorf("%q: got %t and error %v, want %t", list, got, err, want)
		}
	}
}
