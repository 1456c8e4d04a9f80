package datapath_test

import (
	"maps"
	"math"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
)

func weighted(weights ...uint32) *lb.Split {
	s := new(lb.Split)
	for i, w := range weights {
		if w > 0 {
			s.Clusters = append(s.Clusters, lb.SplitCluster{ID: uint8(i + 1), Weight: w})
		}
	}
	return s
}

func ordered(ids ...uint8) *lb.Split {
	s := new(lb.Split)
	for _, id := range ids {
		s.Clusters = append(s.Clusters, lb.SplitCluster{ID: id})
	}
	return s
}

// setSplit applies a split to the shop's socket frontends.
func (n *node) setSplit(split *lb.Split, sessionSeconds uint32) {
	for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
		f := shopFrontend(protocol, lb.AffinityNone)
		f.Address = n.shop().Addr()
		f.Split = split
		f.SessionAffinity = sessionSeconds
		must(n.mesh.t, n.dp.Frontends().Update(n.mesh.t.Context(), f))
	}
}

// expectShares checks each pod's share of the answers, within six standard deviations.
func expectShares(t *testing.T, what string, by map[string]int, want map[*pod]float64) {
	t.Helper()
	total := 0.0
	rest := maps.Clone(by)
	for _, n := range by {
		total += float64(n)
	}
	for p, share := range want {
		got := float64(by[p.addr().String()])
		delete(rest, p.addr().String())
		if math.Abs(got-share*total) > 6*math.Sqrt(total*share*(1-share)) {
			t.Errorf("%s: answered by %v, want %.0f%% from %s", what, by, 100*share, p.addr())
		}
	}
	if len(rest) > 0 {
		t.Errorf("%s: also answered by %v", what, rest)
	}
}

func TestSplit(t *testing.T) {
	eachFamily(t, func(t *testing.T, opts options) {
		m := newMesh(t, opts, 1, 2, 3)
		n := m.nodes[0]
		client := n.addPod(300)
		east := n.addPod(301).serve()
		west1 := m.nodes[1].addPod(301).serve()
		west2 := m.nodes[1].addPod(301).serve()
		north := m.nodes[2].addPod(301).serve()
		all := []*pod{east, west1, west2, north}
		n.join()
		n.openShop(lb.AffinityNone, all...)
		for _, c := range []struct {
			what  string
			split *lb.Split
			down  []*pod
			want  map[*pod]float64
		}{
			{"weights", weighted(8, 2), nil, map[*pod]float64{east: .8, west1: .1, west2: .1}},
			{"a cluster keeps its share with fewer backends", weighted(1, 1), []*pod{west1}, map[*pod]float64{east: .5, west2: .5}},
			{"a dead cluster's share goes to the others by weight", weighted(3, 96, 1), []*pod{west1, west2}, map[*pod]float64{east: .75, north: .25}},
			{"weight 0 is the last resort", weighted(0, 0, 1), []*pod{north, west1}, map[*pod]float64{east: .5, west2: .5}},
			{"the first cluster", ordered(2, 3), nil, map[*pod]float64{west1: .5, west2: .5}},
			{"while it has one backend", ordered(2, 3), []*pod{west1}, map[*pod]float64{west2: 1}},
			{"then the second", ordered(2, 3), []*pod{west1, west2}, map[*pod]float64{north: 1}},
			{"then the unlisted ones", ordered(2, 3), []*pod{west1, west2, north}, map[*pod]float64{east: 1}},
			{"all are quarantined", ordered(2, 3), all, map[*pod]float64{east: .25, west1: .25, west2: .25, north: .25}},
			{"and back", ordered(2, 3), nil, map[*pod]float64{west1: .5, west2: .5}},
			{"no split", nil, nil, map[*pod]float64{east: .25, west1: .25, west2: .25, north: .25}},
		} {
			n.setSplit(c.split, 0)
			n.setQuarantine(false, all...)
			n.setQuarantine(true, c.down...)
			expectShares(t, c.what+", TCP", client.answers(t, 100), c.want)
			expectShares(t, c.what+", UDP", client.datagrams(t, 1000), c.want)
		}
		n.setSplit(ordered(3, 1), 0)
		n.upgrade()
		client.stays(t, "after a restart", north)
		n.setQuarantine(true, north)
		client.stays(t, "before the new agent has seen the frontend", east)
	})
}

func TestSessionsAndUDPSocketsFollowASplit(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, local, remote := newShop(t)
	n.openShop(lb.AffinityNone, local, remote)
	n.setSplit(ordered(2, 1), 3600)
	socket := client.ns.connectUDP(t, "pod", unix.AF_INET, n.shop())
	for _, step := range []struct {
		what  string
		do    func()
		moved int
		at    *pod
	}{
		{"at first", func() {}, 0, remote},
		{"after a failover", func() { n.setQuarantine(true, remote) }, 1, local},
		{"after the first cluster has returned", func() { n.setQuarantine(false, remote) }, 1, remote},
		{"while its cluster has any weight", func() { n.setSplit(weighted(1_000_000, 1), 3600) }, 0, remote},
		{"with weight 0", func() { n.setSplit(weighted(1, 0), 3600) }, 1, local},
	} {
		step.do()
		if got := n.reconnect(t); got != step.moved {
			t.Errorf("%s: %d sockets were moved, want %d", step.what, got, step.moved)
		}
		if who := socket.ask(t); who != step.at.addr().String() {
			t.Errorf("%s: the connected socket is answered by %s, want %s", step.what, who, step.at.addr())
		}
		client.stays(t, step.what, step.at)
	}
}

func TestSplitFromOutside(t *testing.T) {
	testenv.Release(t, testenv.Datapath)
	n, client, here, there := newOutsideShop(t, options{})
	for _, maglev := range []bool{false, true} {
		for _, protocol := range []l4.Protocol{l4.TCP, l4.UDP} {
			f := n.outsideFrontend(n.nodePort(), protocol, false)
			f.Split = weighted(1, 9)
			f.Maglev = maglev
			must(t, n.dp.Frontends().Update(t.Context(), f))
		}
		for _, network := range outsideVariants {
			by := map[string]int{}
			for address, count := range client.askMany(t, network, n.nodePort(), 250) {
				by[address.String()] = count
			}
			expectShares(t, network, by, map[*pod]float64{here: .1, there: .9})
		}
	}
}

func TestUDPFlowFromOutsideFailsBack(t *testing.T) {
	t.Parallel()
	n, client, here, there := newOutsideShop(t, options{})
	f := n.outsideFrontend(n.nodePort(), l4.UDP, false)
	f.Split = ordered(2, 1)
	must(t, n.dp.Frontends().Update(t.Context(), f))
	first, flow := client.ask(t, "udp", n.nodePort())
	defer flow.Close()
	if again := client.again(t, flow); first.by != there.addr() || again != first {
		t.Errorf("the flow is answered as %v and then as %v, want by %s", first, again, there.addr())
	}
	for _, want := range []*pod{here, there} {
		n.setOutsideTarget(there, want == here)
		if got := client.again(t, flow); got.by != want.addr() {
			t.Errorf("the flow is answered by %s, want %s", got.by, want.addr())
		}
	}
}

// askFrom sends a datagram from each of 200 fixed ports, and returns the
// responding servers.
func (c externalHost) askFrom(t *testing.T, to netip.AddrPort) (by []netip.Addr) {
	t.Helper()
	for port := range 200 {
		var conn *net.UDPConn
		c.ns.do(t, func() {
			var err error
			conn, err = net.DialUDP("udp", &net.UDPAddr{Port: 20000 + port}, net.UDPAddrFromAddrPort(to))
			must(t, err)
		})
		conn.SetDeadline(time.Now().Add(packetTimeout))
		conn.Write([]byte("?"))
		got, err := readServedBy(conn)
		conn.Close()
		must(t, err)
		by = append(by, got.by)
	}
	return by
}

func TestMaglev(t *testing.T) {
	t.Parallel()
	eachFamily(t, func(t *testing.T, opts options) {
		m := newOutsideMesh(t, opts, 1, 1, 1)
		client := newClient(t, m)
		a := m.nodes[0]
		b := m.nodes[1]
		var pods []*pod
		for range 4 {
			pods = append(pods, m.nodes[2].addPod(301).serveIdentify())
		}
		// Each round has its own node port, because a known flow keeps its backend.
		port := uint16(nodePort)
		round := func(n *node, sessionSeconds uint32) []netip.Addr {
			port++
			f := n.outsideFrontend(netip.AddrPortFrom(n.row.Address, port), l4.UDP, false)
			f.Maglev = true
			f.SessionAffinity = sessionSeconds
			must(t, n.dp.Frontends().Update(t.Context(), f))
			return client.askFrom(t, netip.AddrPortFrom(f.Address, f.Port))
		}
		for i := range pods {
			must(t, a.dp.Targets().Update(t.Context(), a.shopTarget(pods[i], l4.UDP)))
			must(t, b.dp.Targets().Update(t.Context(), b.shopTarget(pods[len(pods)-1-i], l4.UDP)))
		}
		before := round(a, 0)
		if !slices.Equal(before, round(b, 0)) {
			t.Error("two nodes choose different backends for the same flows")
		}
		for _, p := range pods {
			if !slices.Contains(before, p.addr()) {
				t.Errorf("%s gets none of %d flows", p.addr(), len(before))
			}
		}

		a.restart()
		a.setOutsideTarget(pods[0], true)
		moved := 0
		for i, now := range round(a, 0) {
			if now == pods[0].addr() {
				t.Fatal("a quarantined backend gets a new flow")
			}
			if now != before[i] && before[i] != pods[0].addr() {
				moved++
			}
		}
		if moved > 4 {
			t.Errorf("%d of %d flows moved between the other backends", moved, len(before))
		}

		// This frontend predates the change, so only the delayed rebuild can update its table.
		f := a.outsideFrontend(netip.AddrPortFrom(a.row.Address, nodePort), l4.TCP, false)
		f.Maglev = true
		must(t, a.dp.Frontends().Update(t.Context(), f))
		a.setOutsideTarget(pods[1], false)
		a.setOutsideTarget(pods[0], false)
		testenv.Eventually(t, "the table has the new backends", func() bool {
			return len(client.askMany(t, "tcp", a.nodePort(), 20)) == 2
		})

		if sticky := slices.Compact(append(round(a, 60), round(b, 60)...)); len(sticky) != 1 {
			t.Errorf("with session affinity, one client gets the backends %v", sticky)
		}
	})
}
