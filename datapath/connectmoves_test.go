package datapath_test

import (
	"errors"
	"maps"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"causeway/datapath"
	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

// The first Service ports that eachPath gives to a test.
const packetPorts, socketPorts = 1000, 2000

// eachPath runs a test for a sandboxed pod's packets, and then for sockets.
func (n *node) eachPath(t *testing.T, test func(t *testing.T, port uint16)) {
	t.Run("packets", func(t *testing.T) { test(t, packetPorts) })
	n.join()
	t.Run("sockets", func(t *testing.T) { test(t, socketPorts) })
}

func (n *node) movesAt(t *testing.T, at netip.AddrPort) datapath.ConnectMoves {
	t.Helper()
	all, err := n.dp.ListConnectMoves()
	must(t, err)
	return all[lb.FrontendKey{Address: at.Addr(), Port: at.Port(), Protocol: l4.TCP}]
}

// wantOnly connects to a Service repeatedly. One backend must serve all of it, under the
// Service's address.
func (p *pod) wantOnly(t *testing.T, at netip.AddrPort, times int, want netip.Addr) {
	t.Helper()
	for range times {
		got, conn := p.client().ask(t, "tcp", at)
		if peer := peerName(t, conn.(*net.TCPConn)); got.by != want || peer != at {
			t.Errorf("served by %s as %s, want %s as %s", got.by, peer, want, at)
		}
		exchange(t, conn, 20_000)
		conn.Close()
	}
}

// outcomes connects to a Service repeatedly, and returns who has served it. The zero address
// stands for a refusal.
func (p *pod) outcomes(t *testing.T, at netip.AddrPort, times int) []netip.Addr {
	t.Helper()
	seen := map[netip.Addr]bool{}
	for range times {
		conn, err := p.ns.dial(t, "tcp", at)
		if errors.Is(err, unix.ECONNREFUSED) {
			seen[netip.Addr{}] = true
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		got, err := readServedBy(conn)
		must(t, err)
		conn.Close()
		seen[got.by] = true
	}
	return slices.SortedFunc(maps.Keys(seen), netip.Addr.Compare)
}

func TestRefusedSYNMoves(t *testing.T) {
	for name, opts := range variants(t, map[string]options{
		"IPv4": {}, "IPv6": allIPv6, "without flows": {noFlows: true, clsact: true}, "chained": {chained: true},
	}, "IPv6", "chained") {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, opts, 1, 2)
			n := m.nodes[0]
			peer := m.nodes[1]
			p := n.addAnyPod(300).serveIdentify()
			local := n.addAnyPod(301).serveIdentify()
			remote := peer.addAnyPod(301).serveIdentify()
			closed := []netip.Addr{n.addAnyPod(301).addr(), peer.addAnyPod(301).addr(), peer.addAnyPod(301).addr()}

			n.eachPath(t, func(t *testing.T, port uint16) {
				for i, open := range []*pod{local, remote, p} {
					at := n.openService(port+uint16(i), nil, append(closed, open.addr())...)
					p.wantOnly(t, at, 25, open.addr())
					if moves := n.movesAt(t, at); moves.Refused == 0 {
						t.Errorf("the moves to %s are counted as %+v", open.addr(), moves)
					}
				}

				for i, backends := range [][]netip.Addr{closed, closed[:1], closed[1:2]} {
					at := n.openService(port+10+uint16(i), nil, backends...)
					if got := p.outcomes(t, at, 3); !slices.Equal(got, []netip.Addr{{}}) {
						t.Errorf("%v are all closed, but %v have served", backends, got)
					}
				}
			})
			if unwanted := unwantedDrops(m.nodes...); len(unwanted) != 0 {
				t.Errorf("packets were dropped: %v", unwanted)
			}
		})
	}
}

// On a bridge, the pod goes on addressing its frames to the first backend.
func TestMovedConnectionOutlivesItsNeighbor(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		opts.chained = true
		m := newMesh(t, opts, 1, 2)
		n := m.nodes[0]
		p := n.addAnyPod(300)
		first := n.addAnyPod(301)
		open := m.nodes[1].addAnyPod(301).serveIdentify()
		n.join()
		_, conn := p.client().ask(t, "tcp", n.openService(80, prefers(lb.AffinityLocal), first.addr(), open.addr()))
		defer conn.Close()

		first.ns.do(t, func() {
			eth0, err := netlink.LinkByName("eth0")
			must(t, err)
			must(t, netlink.LinkDel(eth0))
		})
		p.ns.do(t, func() {
			eth0, err := netlink.LinkByName("eth0")
			must(t, err)
			must(t, netlink.NeighDel(&netlink.Neigh{LinkIndex: eth0.Attrs().Index, IP: first.addr().AsSlice()}))
		})
		exchange(t, conn, 20_000)
	})
}

// A primary plugin reports a deleted pod with an ICMP error.
func TestUnreachableBackendMovesSYN(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	eachFamily(t, func(t *testing.T, opts options) {
		opts.chained = true
		n := newMesh(t, opts, 1).nodes[0]
		p := n.addAnyPod(300)
		open := n.addAnyPod(301).serveIdentify()
		gone := netip.MustParseAddr("198.51.100.1")
		if p.addr().Is6() {
			gone = netip.MustParseAddr("2001:db8::1")
		}
		n.ns.do(t, func() {
			to := ipNet(netip.PrefixFrom(gone, gone.BitLen()))
			must(t, netlink.RouteAdd(&netlink.Route{Dst: to, Type: unix.RTN_UNREACHABLE}))
		})
		n.join()

		if _, err := p.ns.dial(t, "tcp", n.openService(80, nil, gone)); !errors.Is(err, unix.EHOSTUNREACH) &&
			!errors.Is(err, unix.ENETUNREACH) {
			t.Errorf("without another backend: %v, want the ICMP error", err)
		}
		at := n.openService(81, nil, gone, open.addr())
		testenv.Eventually(t, "an ICMP error moves a SYN", func() bool {
			p.wantOnly(t, at, 1, open.addr())
			return n.movesAt(t, at).Refused > 0
		})
	})
}

// listenRaw opens a socket at port 7080 that the test accepts from, if at all.
func (p *pod) listenRaw(t testing.TB, backlog int) (fd int) {
	t.Helper()
	p.ns.do(t, func() {
		var err error
		fd, err = unix.Socket(unix.AF_INET6, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		must(t, err)
		must(t, unix.Bind(fd, &unix.SockaddrInet6{Port: 7080}))
		must(t, unix.Listen(fd, backlog))
	})
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

// overload gives the pod a server whose accept queue is full, so that it ignores SYNs.
func (p *pod) overload(t *testing.T, from *pod) *pod {
	t.Helper()
	fd := p.listenRaw(t, 0)
	conn := from.ns.mustDial(t, "tcp", netip.AddrPortFrom(p.addr(), 7080))
	t.Cleanup(func() { conn.Close() })
	testenv.Eventually(t, "the accept queue fills", func() bool { return acceptQueue(t, fd) == 1 })
	return p
}

func acceptQueue(t *testing.T, listener int) uint32 {
	t.Helper()
	info, err := unix.GetsockoptTCPInfo(listener, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		t.Fatal(err)
	}
	return info.Unacked
}

func (n *node) powerOff(t *testing.T) {
	n.mesh.underlay.do(t, func() {
		port, err := netlink.LinkByName(n.port)
		must(t, err)
		must(t, netlink.LinkSetDown(port))
	})
}

func prefers(affinity lb.Affinity) func(*lb.Frontend) {
	return func(f *lb.Frontend) { f.Affinity = affinity }
}

func TestUnansweredSYNMoves(t *testing.T) {
	for name, opts := range variants(t, map[string]options{"IPv4": {}, "IPv6": allIPv6, "chained": {chained: true}}, "IPv4") {
		t.Run(name, func(t *testing.T) {
			m := newMesh(t, opts, 1, 2, 3, 3)
			n := m.nodes[0]
			p := n.addAnyPod(300)
			local := n.addAnyPod(301).serveIdentify()
			remote := m.nodes[1].addAnyPod(301).serveIdentify()
			busy := n.addAnyPod(301).overload(t, p)
			var dead []netip.Addr
			for _, node := range m.nodes[2:] {
				dead = append(dead, node.addAnyPod(301).addr(), node.addAnyPod(301).addr())
				node.powerOff(t)
			}

			// A sandbox keeps its own timeout of 1 s, so one connection must do.
			at := n.openService(80, prefers(lb.AffinityLocal), busy.addr(), remote.addr())
			p.wantOnly(t, at, 1, remote.addr())

			n.join()
			p.wantOnly(t, at, 2, remote.addr())
			if moves := n.movesAt(t, at); moves.Silent < 3 || moves.Refused != 0 {
				t.Errorf("three moves from a full accept queue are counted as %+v", moves)
			}
			p.wantOnly(t, n.openService(81, prefers(lb.AffinityRemote), append(dead, local.addr())...), 2, local.addr())
			p.wantOnly(t, n.openService(82, nil, append(dead, remote.addr())...), 4, remote.addr())
		})
	}
}

// startConnect begins a connection without waiting for it. configure may be nil.
func (n namespace) startConnect(t *testing.T, to netip.AddrPort, configure func(fd int)) (fd int) {
	t.Helper()
	n.do(t, func() {
		var err error
		fd, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
		must(t, err)
		if configure != nil {
			configure(fd)
		}
		if err := unix.Connect(fd, &unix.SockaddrInet4{Addr: to.Addr().As4(), Port: int(to.Port())}); err != unix.EINPROGRESS {
			must(t, err)
		}
	})
	t.Cleanup(func() { unix.Close(fd) })
	return fd
}

func socketInfo(t *testing.T, fd int) *unix.TCPInfo {
	t.Helper()
	info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	if err != nil {
		t.Fatal(err)
	}
	return info
}

// A shorter first timeout comes with more retransmissions, so connect() lasts as long.
func TestSYNTimeouts(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	peer := m.nodes[1]
	p := n.addPod(300)
	one := peer.addPod(301).addr()
	other := peer.addPod(301).addr()
	peer.powerOff(t)
	two := n.openService(80, nil, one, other)
	single := n.openService(81, nil, one)
	sticky := n.openService(82, func(f *lb.Frontend) { f.SessionAffinity = 60 }, one, other)
	n.join()

	for _, c := range []struct {
		name         string
		from         namespace
		to           netip.AddrPort
		rtt          time.Duration
		own, retries int
		timeout      time.Duration
	}{
		{"80 ms away", p.ns, two, 80 * time.Millisecond, 0, 9, 125 * time.Millisecond},
		{"150 ms away", p.ns, two, 150 * time.Millisecond, 0, 8, 250 * time.Millisecond},
		{"600 ms away", p.ns, two, 600 * time.Millisecond, 0, 6, time.Second},
		{"with the application's limit", p.ns, two, 0, 2, 5, 125 * time.Millisecond},
		{"without another backend", p.ns, single, 0, 0, 6, time.Second},
		{"with session affinity", p.ns, sticky, 0, 0, 6, time.Second},
		{"to a pod's IP", p.ns, netip.AddrPortFrom(one, 7080), 0, 0, 6, time.Second},
	} {
		must(t, n.dp.SetRTT(peer.row.ClusterID, c.rtt))
		fd := c.from.startConnect(t, c.to, func(fd int) {
			if c.own > 0 {
				must(t, unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_SYNCNT, c.own))
			}
		})
		info := socketInfo(t, fd)
		retries, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_SYNCNT)
		must(t, err)

		// A busy machine may have retransmitted by now, and the kernel rounds to jiffies.
		timeout := time.Duration(info.Rto) * time.Microsecond
		if retries != c.retries || (info.Retransmits == 0 && (timeout > c.timeout || timeout < c.timeout*9/10)) {
			t.Errorf("%s: %d retries after %v, want %d after %v", c.name, retries, timeout, c.retries, c.timeout)
		}
	}

	must(t, n.dp.SetRTT(peer.row.ClusterID, 0))
	fd := p.ns.startConnect(t, two, nil)
	testenv.Eventually(t, "the SYN is repeated", func() bool { return socketInfo(t, fd).Retransmits >= 3 })
	if retries, err := unix.GetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_SYNCNT); retries != 9 {
		t.Errorf("the retries have grown to %d (%v), so connect() would not give up", retries, err)
	}
}

func TestRefusalIsNotHiddenBySilence(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	peer := m.nodes[1]
	p := n.addPod(300)
	closed := n.addPod(301)
	dead := peer.addPod(301)
	peer.powerOff(t)
	n.join()

	at := n.openService(80, prefers(lb.AffinityLocal), closed.addr(), dead.addr())
	if _, err := p.ns.dial(t, "tcp", at); !errors.Is(err, unix.ECONNREFUSED) || n.movesAt(t, at).Silent == 0 {
		t.Errorf("connect() ended with %v after the moves %+v, want the refusal", err, n.movesAt(t, at))
	}
}

// holdReplies queues what the pod sends to a client, until the returned function is called.
// The queue is that of a next hop whose MAC is unknown.
func (p *pod) holdReplies(t *testing.T, client *pod) (release func()) {
	t.Helper()
	mac, err := net.ParseMAC(p.link.HostMAC)
	must(t, err)
	hop := &netlink.Neigh{IP: net.IPv4(192, 0, 2, 99), HardwareAddr: mac, State: netlink.NUD_PERMANENT}
	route := &netlink.Route{Dst: ipNet(netip.PrefixFrom(client.addr(), 32)), Gw: hop.IP, Flags: int(netlink.FLAG_ONLINK)}
	p.ns.do(t, func() {
		eth0, err := netlink.LinkByName("eth0")
		must(t, err)
		hop.LinkIndex, route.LinkIndex = eth0.Attrs().Index, eth0.Attrs().Index
		sysctl(t, "net/ipv4/neigh/eth0/mcast_solicit", "100")
		must(t, netlink.RouteAdd(route))
	})
	return func() { p.ns.do(t, func() { must(t, netlink.NeighSet(hop)) }) }
}

// All backends get the SYN, and their SYN-ACKs arrive in a given order.
func TestFirstSYNACKWins(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2, 3)
	n := m.nodes[0]
	p := n.addPod(300)

	n.eachPath(t, func(t *testing.T, port uint16) {
		for winner := range m.nodes {
			var backends []netip.Addr
			var listeners []int
			var releases []func()
			for _, node := range m.nodes {
				b := node.addPod(301)
				backends, listeners = append(backends, b.addr()), append(listeners, b.listenRaw(t, 8))
				releases = append(releases, b.holdReplies(t, p))
			}
			at := n.openService(port+uint16(winner), prefers(lb.AffinityLocal), backends...)

			fd := p.ns.startConnect(t, at, nil)
			// A socket's SYN also returns to its first backend.
			moves := uint64(2)
			if port == socketPorts {
				moves = 4
			}
			testenv.Eventually(t, "all backends have got the SYN", func() bool { return n.movesAt(t, at).Silent >= moves })
			releases[winner]()
			testenv.Eventually(t, "the backend has the connection", func() bool { return acceptQueue(t, listeners[winner]) == 1 })
			for _, release := range releases {
				release()
			}

			server, _, err := unix.Accept4(listeners[winner], unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
			must(t, err)
			t.Cleanup(func() { unix.Close(server) })
			for _, ends := range [][2]int{{fd, server}, {server, fd}} {
				_, err := unix.Write(ends[0], []byte("?"))
				must(t, err)
				testenv.Eventually(t, "data arrives", func() bool {
					got, _ := unix.Read(ends[1], make([]byte, 1))
					return got == 1
				})
			}
			for i, listener := range listeners {
				if acceptQueue(t, listener) != 0 {
					t.Errorf("backend %d has answered first, but backend %d has another connection", winner, i)
				}
			}
		}
	})
}

func splitOf(kind lb.SplitKind, clusters ...lb.SplitCluster) func(*lb.Frontend) {
	return func(f *lb.Frontend) { f.Split = &lb.Split{Kind: kind, Clusters: clusters} }
}

func TestSYNMovesOnlyToEligibleBackends(t *testing.T) {
	m := newMesh(t, options{}, 1, 2, 3)
	n := m.nodes[0]
	p := n.addPod(300)
	var open, closed [4]netip.Addr // by cluster ID
	for _, node := range m.nodes {
		open[node.row.ClusterID], closed[node.row.ClusterID] = node.addPod(301).serveIdentify().addr(), node.addPod(301).addr()
	}
	first := lb.SplitCluster{ID: 2}
	second := lb.SplitCluster{ID: 3}
	heavy := lb.SplitCluster{ID: 2, Weight: 1 << 30}
	light := lb.SplitCluster{ID: 3, Weight: 1}
	var refused netip.Addr

	n.eachPath(t, func(t *testing.T, port uint16) {
		for i, c := range []struct {
			name     string
			change   func(*lb.Frontend)
			backends []netip.Addr
			want     netip.Addr
		}{
			{"within the primary", splitOf(lb.SplitOrder, first, second), []netip.Addr{closed[2], open[2], open[3], open[1]}, open[2]},
			{"not to the standby", splitOf(lb.SplitOrder, first, second), []netip.Addr{closed[2], open[3], open[1]}, refused},
			{"not to a spillover's standby", splitOf(lb.SplitOrder, heavy, light), []netip.Addr{closed[2], open[3]}, refused},
			{"to the next nearest", splitOf(lb.SplitPreference, first, second), []netip.Addr{closed[2], open[3], open[1]}, open[3]},
			{"to an unlisted cluster", splitOf(lb.SplitPreference, first), []netip.Addr{closed[2], open[1]}, open[1]},
			{"to another weight", splitOf(lb.SplitWeights, heavy, light), []netip.Addr{closed[2], open[3], open[1]}, open[3]},
			{"not to a weight of 0", splitOf(lb.SplitWeights, heavy), []netip.Addr{closed[2], open[3], open[1]}, refused},
			{"within the affinity", prefers(lb.AffinityLocal), []netip.Addr{closed[1], open[1], open[2]}, open[1]},
			{"out of the affinity", prefers(lb.AffinityLocal), []netip.Addr{closed[1], open[2]}, open[2]},
		} {
			at := n.openService(port+uint16(i), c.change, c.backends...)
			if got := p.outcomes(t, at, 10); !slices.Equal(got, []netip.Addr{c.want}) {
				t.Errorf("%s: served by %v, want %v", c.name, got, c.want)
			}
		}

		// The port's other backend is in another subset, or is quarantined.
		for i, c := range []struct {
			name   string
			subset func(*lb.PortKey)
			other  func(*lb.Target)
			want   netip.Addr
		}{
			{"out of the zone", func(k *lb.PortKey) { k.Near = lb.SameZone }, func(*lb.Target) {}, open[1]},
			{"not out of Local", func(k *lb.PortKey) { k.NodeLocal = true }, func(*lb.Target) {}, refused},
			{"not to a drained backend", func(*lb.PortKey) {}, func(b *lb.Target) { b.Quarantined = true }, refused},
		} {
			f := shopFrontend(l4.TCP, lb.AffinityNone)
			f.Port = port + 20 + uint16(i)
			f.ServicePort.Port = f.FrontendKey.String()
			other := n.targetAt(f.ServicePort, open[1])
			c.other(&other)
			c.subset(&f.ServicePort)
			must(t, n.dp.Targets().Update(t.Context(), other))
			must(t, n.dp.Targets().Update(t.Context(), n.targetAt(f.ServicePort, closed[1])))
			must(t, n.dp.Frontends().Update(t.Context(), f))

			at := netip.AddrPortFrom(f.Address, f.Port)
			if got := p.outcomes(t, at, 3); !slices.Equal(got, []netip.Addr{c.want}) {
				t.Errorf("%s: served by %v, want %v", c.name, got, c.want)
			}
			must(t, n.dp.Frontends().Delete(t.Context(), f))
			if moves := n.movesAt(t, at); moves != (datapath.ConnectMoves{}) {
				t.Errorf("%s: a deleted frontend keeps its counts %+v", c.name, moves)
			}
		}
	})

	n.limit(t, m.nodes[1])
	at := n.openService(80, prefers(lb.AffinityLocal), closed[1], open[2], open[3])
	p.wantOnly(t, at, 10, open[3])
	if drops := n.drops(datapath.DropScopeSource); drops != 0 {
		t.Errorf("%d SYNs have moved to a peer that the pod is hidden from", drops)
	}
}

func TestMovedSYNObeysPolicy(t *testing.T) {
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	p := n.addPod(300)
	closed := n.addPod(301)
	allowed := m.nodes[1].addPod(301)
	denied := n.addPod(302)
	listener := denied.listenRaw(t, 8)
	allowed.serveIdentify()
	p.allowOnly(t, 7080, closed, allowed)
	n.join()

	at := n.openService(80, prefers(lb.AffinityLocal), closed.addr(), denied.addr(), allowed.addr())
	p.wantOnly(t, at, 4, allowed.addr())
	if acceptQueue(t, listener) != 0 || n.drops(datapath.DropPolicy) == 0 || n.movesAt(t, at).Refused == 0 {
		t.Errorf("the denied backend has %d connections, after %d drops and the moves %+v",
			acceptQueue(t, listener), n.drops(datapath.DropPolicy), n.movesAt(t, at))
	}
}

func TestSYNsThatSilenceDoesNotMove(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	p := n.addPod(300)
	open := m.nodes[1].addPod(301).serveIdentify()
	busy := n.addPod(301).overload(t, p)
	plain := n.openService(80, prefers(lb.AffinityLocal), busy.addr(), open.addr())
	sticky := n.openService(81, func(f *lb.Frontend) {
		f.Affinity = lb.AffinityLocal
		f.SessionAffinity = 60
	},
		busy.addr(), open.addr())
	n.join()

	session := p.ns.startConnect(t, sticky, nil)
	// A backend that has got the data may have acted on it.
	withData := p.ns.startConnect(t, plain, func(fd int) {
		must(t, unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_FASTOPEN_NO_COOKIE, 1))
		must(t, unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_FASTOPEN_CONNECT, 1))
	})
	_, err := unix.Write(withData, []byte("pay"))
	must(t, err)
	for name, fd := range map[string]int{"session affinity": session, "data": withData} {
		testenv.Eventually(t, "a SYN with "+name+" is repeated twice", func() bool {
			info := socketInfo(t, fd)
			if info.State != unix.BPF_TCP_SYN_SENT {
				t.Fatalf("a SYN with %s has moved", name)
			}
			return info.Retransmits >= 2
		})
	}

	port := lb.PortKey{Service: shopPort(l4.TCP).Service, Protocol: l4.TCP}
	port.Port = lb.FrontendKey{Address: sticky.Addr(), Port: sticky.Port(), Protocol: l4.TCP}.String()
	must(t, n.dp.Targets().Delete(t.Context(), n.targetAt(port, busy.addr())))
	testenv.Eventually(t, "the session's SYN leaves a backend that is gone", func() bool {
		return socketInfo(t, session).State == unix.BPF_TCP_ESTABLISHED
	})
}

// The port that a move picks may be one that the backend knows from another connection.
func TestMovedSYNFindsAFreePort(t *testing.T) {
	n := newMesh(t, options{}, 1).nodes[0]
	p := n.addPod(300)
	closed := n.addPod(301)
	open := n.addPod(301).serveIdentify()
	n.ns.do(t, func() {
		sysctl(t, "net/ipv4/ip_local_port_range", "2048 65535") // which leaves 1024 to 2047 for NAT
		must(t, n.dp.TendConnections(0))
	})
	var direct []net.Conn
	for port := 1024; port < 2048; port += 4 {
		direct = append(direct, p.dialFrom(t, port, netip.AddrPortFrom(open.addr(), 7080)))
	}
	n.join()

	at := n.openService(80, nil, closed.addr(), open.addr())
	p.wantOnly(t, at, 100, open.addr())
	for _, conn := range direct {
		exchange(t, conn, 10)
	}
}

func TestMovedConnectionInFlowsAndTables(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	m := newMesh(t, options{}, 1, 2)
	n := m.nodes[0]
	p := n.addPod(300)
	closed := n.addPod(301)
	open := m.nodes[1].addPod(301).serveIdentify()
	busy := n.addPod(301).overload(t, p)
	at := n.openService(80, prefers(lb.AffinityLocal), closed.addr(), busy.addr(), open.addr())
	n.join()
	n.allFlowEvents(t)

	var conn net.Conn
	testenv.Eventually(t, "a connection moves for both causes", func() bool {
		if conn != nil {
			conn.Close()
		}
		_, conn = p.client().ask(t, "tcp", at)
		moves := n.movesAt(t, at)
		return moves.Refused > 0 && moves.Silent > 0
	})
	moved := map[netip.Addr]bool{}
	for _, e := range n.allFlowEvents(t) {
		if e.Ingress || e.Protocol != unix.IPPROTO_TCP {
			continue
		}
		if e.Service != at {
			t.Errorf("the flow to %s names the Service %s, want %s", e.Destination, e.Service, at)
		}
		if e.Moved {
			moved[e.Destination.Addr()] = true
		}
	}
	if !moved[closed.addr()] || !moved[busy.addr()] {
		t.Errorf("flows show moves from %v, want from %s and %s", moved, closed.addr(), busy.addr())
	}

	// Without the move, the connection would have had no idle timeout.
	n.ns.do(t, func() {
		for day := range 3 {
			must(t, n.dp.TendConnections(time.Duration(day+1)*20*time.Hour))
		}
	})
	exchange(t, conn, 1000)

	// Once it has ended, the pod's other packets skip the NAT table again.
	must(t, conn.(*net.TCPConn).SetLinger(0))
	conn.Close()
	healthy := n.openService(81, nil, open.addr())
	testenv.Eventually(t, "the pod has no NAT entries", func() bool {
		n.ns.do(t, func() { must(t, n.dp.TendConnections(100*time.Hour)) })
		p.wantOnly(t, healthy, 1, open.addr())
		return !n.dp.Endpoints().UsesNAT(p.row)
	})
}
