package datapath_test

import (
	"bytes"
	"context"
	"crypto/rand"
	"io"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/datapath/bigtcp"
	"causeway/internal/dev/testenv"
	"causeway/lb"
)

// setBigTCP applies a mode to all nodes and their pods, as new agents would.
func (m *mesh) setBigTCP(mode bigtcp.Mode) (state bigtcp.State) {
	encrypted := ""
	if m.options.encrypted {
		encrypted = "tunnels are encrypted"
	}
	for _, n := range m.nodes {
		var pods []bigtcp.Pod
		for _, p := range n.pods {
			pods = append(pods, bigtcp.Pod{Index: p.row.IfIndex, NetNS: p.ns.path()})
		}
		v4 := n.row.PodCIDRs[0].Addr().Is4()
		keeper := bigtcp.New(bigtcp.Config{Mode: mode, IPv4: v4, IPv6: !v4, Tunnel: n.device.Index})
		n.ns.do(m.t, func() { must(m.t, keeper.Keep(pods, encrypted, nil)) })
		state = keeper.State()
	}
	return state
}

// forceBigTCP turns it on, and reports whether large packets cross tunnels whole.
func (m *mesh) forceBigTCP(t *testing.T) (throughTunnels bool) {
	state := m.setBigTCP(bigtcp.On)
	if state.Size == 0 {
		testenv.KernelLacks(t, "BIG TCP for IPv4 (Linux 6.3)")
	}
	return state.Reason == ""
}

// A bigWatch reports whether a packet above 64 KiB has passed since the last call.
type bigWatch func() bool

// watchBig watches the packets that a namespace's eth0 sends, or receives.
func (n namespace) watchBig(t *testing.T, sent bool) bigWatch {
	const packetType = 0xfffff000 + 4 // SKF_AD_OFF + SKF_AD_PKTTYPE
	want := uint32(unix.PACKET_HOST)
	if sent {
		want = unix.PACKET_OUTGOING
	}
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: packetType},
		{Code: unix.BPF_JMP | unix.BPF_JEQ, K: want, Jf: 3},
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_LEN},
		{Code: unix.BPF_JMP | unix.BPF_JGT, K: 66000, Jf: 1},
		{Code: unix.BPF_RET, K: 1},
		{Code: unix.BPF_RET},
	}
	fd := -1
	n.do(t, func() {
		link, err := netlink.LinkByName("eth0")
		must(t, err)
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_RAW|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
		must(t, err)
		must(t, unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &unix.SockFprog{
			Len: uint16(len(filter)), Filter: &filter[0],
		}))
		// ETH_P_ALL, in network order
		must(t, unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: 0x0300, Ifindex: link.Attrs().Index}))
	})
	t.Cleanup(func() { unix.Close(fd) })
	return func() (seen bool) {
		for {
			if _, err := unix.Read(fd, make([]byte, 1)); err != nil {
				return seen
			}
			seen = true
		}
	}
}

const bulkSize = 2 << 20

// useReno makes packet sizes independent of the rate, which BBR's are not.
func useReno(t *testing.T, conn net.Conn) {
	onSocket(t, conn, func(fd int) error {
		return unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_CONGESTION, "reno")
	})
}

// ignoreRTT does the same for the RTT, in the current namespace. By default TCP
// halves a slow connection's packets for every 512 µs.
func ignoreRTT(t *testing.T) {
	must(t, os.WriteFile("/proc/sys/net/ipv4/tcp_tso_rtt_log", []byte("30"), 0))
}

// serveBulk echoes blocks of bulkSize, each in one write.
func (n namespace) serveBulk(t *testing.T, at string) (l *net.TCPListener) {
	n.do(t, func() {
		ignoreRTT(t)
		var cfg net.ListenConfig
		cfg.SetMultipathTCP(false)
		opened, err := cfg.Listen(context.Background(), "tcp", at)
		must(t, err)
		l, _ = opened.(*net.TCPListener)
	})
	if l == nil {
		t.FailNow()
	}
	t.Cleanup(func() { l.Close() })
	go func() {
		for {
			conn, err := l.Accept()
			if err != nil {
				return
			}
			useReno(t, conn)
			go func() {
				defer conn.Close()
				for block := make([]byte, bulkSize); ; {
					if _, err := io.ReadFull(conn, block); err != nil {
						return
					}
					conn.Write(block)
				}
			}()
		}
	}()
	return l
}

func (n namespace) dialBulk(t *testing.T, to netip.AddrPort) net.Conn {
	t.Helper()
	n.do(t, func() { ignoreRTT(t) })
	conn := n.mustDial(t, "tcp", to)
	t.Cleanup(func() { conn.Close() })
	useReno(t, conn)
	return conn
}

// bulk exchanges blocks until each watch has seen a large packet, and returns
// the number of bytes in each direction.
func bulk(t *testing.T, conn net.Conn, watches ...bigWatch) (total int) {
	t.Helper()
	block := make([]byte, bulkSize)
	back := make([]byte, bulkSize)
	rand.Read(block)
	for _, seen := range watches {
		seen()
	}
	for total == 0 || len(watches) > 0 {
		if total == 50*bulkSize {
			t.Fatalf("no packet above 64 KiB passed in %d bytes", total)
		}
		must(t, conn.SetDeadline(time.Now().Add(time.Minute)))
		_, err := conn.Write(block)
		if err == nil {
			_, err = io.ReadFull(conn, back)
		}
		if err != nil || !bytes.Equal(block, back) {
			t.Fatalf("the block did not come back intact: %v", err)
		}
		for len(watches) > 0 && watches[0]() {
			watches = watches[1:]
		}
		total += bulkSize
	}
	return total
}

// watchEnds watches the packets that two pods receive or, if the path segments
// them, send.
func watchEnds(t *testing.T, whole bool, a, b namespace) []bigWatch {
	return []bigWatch{a.watchBig(t, !whole), b.watchBig(t, !whole)}
}

func TestBigTCP(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 2)
		n := m.nodes[0]
		client := n.addPod(300)
		near := n.addPod(301)
		far := m.nodes[1].addPod(302)
		for _, p := range []*pod{near, far} {
			p.ns.serveBulk(t, ":7001")
			p.ns.serveBulk(t, ":7080")
		}
		at := func(p *pod) netip.AddrPort { return netip.AddrPortFrom(p.addr(), 7001) }
		open := client.ns.dialBulk(t, at(near))
		bulk(t, open)
		whole := m.forceBigTCP(t)

		t.Run("open connections follow the mode", func(t *testing.T) {
			watches := watchEnds(t, true, client.ns, near.ns)
			bulk(t, open, watches...)
			m.setBigTCP(bigtcp.Off)
			defer m.setBigTCP(bigtcp.On)
			for _, seen := range watches {
				seen()
			}
			bulk(t, open)
			if watches[0]() || watches[1]() {
				t.Error("packets above 64 KiB still pass after turning it off")
			}
		})
		t.Run("across nodes, with flows", func(t *testing.T) {
			conn := client.ns.dialBulk(t, at(far))
			total := bulk(t, conn, watchEnds(t, whole, client.ns, far.ns)...)
			conn.Close()
			for _, n := range m.nodes {
				var there, back int
				for _, e := range n.allFlowEvents(t) {
					if e.Source == addrPortOf(conn.LocalAddr()) {
						there += int(e.Added.Bytes)
						back += int(e.Added.ReplyBytes)
					}
				}
				// Headers and retransmissions add to the payload.
				if min(there, back) < total || max(there, back) > 2*total {
					t.Errorf("%s counted %d and %d bytes, want %d and some overhead", n.row.Name, there, back, total)
				}
			}
		})
		t.Run("node ports", func(t *testing.T) {
			outsider := newClient(t, m)
			outsider.ns.do(t, func() {
				link, err := netlink.LinkByName("eth0")
				must(t, err)
				must(t, netlink.LinkSetGSOMaxSize(link, bigtcp.MaxSize))
				must(t, netlink.LinkSetGSOIPv4MaxSize(link, bigtcp.MaxSize))
			})
			n.openOutside(n.nodePort(), false, near)
			bulk(t, outsider.ns.dialBulk(t, n.nodePort()), watchEnds(t, true, outsider.ns, near.ns)...)
			n.deleteOutsideTarget(near)
			n.openOutside(n.nodePort(), false, far)
			bulk(t, outsider.ns.dialBulk(t, n.nodePort()), watchEnds(t, whole, outsider.ns, far.ns)...)
		})
		t.Run("proxy", func(t *testing.T) {
			local := n.proxied()
			n.openShop(lb.AffinityNone, far)
			n.setFrontend(local, n.l7Shop())
			must(t, n.dp.Proxy().Set([]*net.TCPListener{
				n.ns.serveBulk(t, "127.0.0.1:0"), n.ns.serveBulk(t, "[::1]:0"),
			}))
			bulk(t, client.ns.dialBulk(t, n.shop()), client.ns.watchBig(t, true), client.ns.watchBig(t, false))
		})
		if tooBig := n.drops(datapath.DropTooBig) + far.node.drops(datapath.DropTooBig); tooBig != 0 {
			t.Errorf("%d packets were too big, although their segments fit", tooBig)
		}
	})
}

func TestBigTCPWithPolicyAndPathMTU(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2)
		n := m.nodes[0]
		client := n.addPod(300)
		server := m.nodes[1].addPod(301)
		server.ns.serveBulk(t, ":7001")
		watches := watchEnds(t, m.forceBigTCP(t), client.ns, server.ns)
		client.restrict(t, server, 2)
		server.restrict(t, client, 2)
		conn := client.ns.dialBulk(t, netip.AddrPortFrom(server.addr(), 7001))
		bulk(t, conn, watches...)
		if dropped := unwantedDrops(m.nodes...); len(dropped) != 0 {
			t.Errorf("packets were dropped: %v", dropped)
		}
		m.narrow(1300)
		bulk(t, conn, watches...)
		if mtu := pathMTU(t, conn); mtu != 1300 || n.drops(datapath.DropTooBig) == 0 {
			t.Errorf("the path MTU is %d after %d packets that were too big, want 1300",
				mtu, n.drops(datapath.DropTooBig))
		}
		if denied := n.drops(datapath.DropPolicy); denied != 0 {
			t.Errorf("policy dropped %d packets or errors about them", denied)
		}
	})
}

func TestBigTCPWithAliases(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		opts.sameRanges = true
		m := newMesh(t, opts, 1, 2)
		client := m.nodes[0].addPod(300)
		server := m.nodes[1].addPod(301)
		server.ns.serveBulk(t, ":7001")
		whole := m.forceBigTCP(t)
		conn := client.ns.dialBulk(t, client.aliasAddr(server, netip.AddrPortFrom(server.addr(), 7001)))
		bulk(t, conn, watchEnds(t, whole, client.ns, server.ns)...)
		// Now the underlay segments, and receivers verify the translated checksums.
		for _, n := range m.nodes {
			n.computeChecksums()
		}
		bulk(t, conn, watchEnds(t, false, client.ns, server.ns)...)
		if dropped := unwantedDrops(m.nodes...); len(dropped) != 0 {
			t.Errorf("packets were dropped: %v", dropped)
		}
	})
}

func TestBigTCPWithEncryption(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newEncryptedMesh(t, 1, 2)
	client := m.nodes[0].addPod(300)
	server := m.nodes[1].addPod(301)
	server.ns.serveBulk(t, ":7001")
	m.forceBigTCP(t)
	bulk(t, client.ns.dialBulk(t, netip.AddrPortFrom(server.addr(), 7001)),
		watchEnds(t, false, client.ns, server.ns)...)
}
