package testbed

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/dev/testenv/bubble"
	"causeway/internal/l4"
	"causeway/testbed/internal/host"
	"causeway/testbed/internal/traffic"
)

func TestDistanceRejectsBadInput(t *testing.T) {
	const rtt = 80 * time.Millisecond
	for want, d := range map[string]Distance{
		"an RTT above 0":       {Loss: 2},
		"invalid RTT of -80ms": {RTT: -rtt},
		"must be 0 to 10s":     {RTT: time.Minute},
		"invalid jitter":       {RTT: rtt, Jitter: 2 * rtt},
		"loss of 101":          {RTT: rtt, Loss: 101},
		"loss of NaN":          {RTT: rtt, Loss: math.NaN()},
		"rate of 10 bit/s":     {RTT: rtt, Rate: 10},
		"invalid queue":        {RTT: rtt, Rate: Mbit, Queue: -1},
		"needs a rate limit":   {RTT: rtt, Queue: rtt},
		"must be TCP or UDP":   {RTT: rtt, Loss: 1, Protocol: "SCTP"},
		"add --loss or --rate": {RTT: rtt, Protocol: l4.UDP},
	} {
		if err := d.Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", d, err, want)
		}
	}
	for text, want := range map[string]Bandwidth{
		"500kbit": 500 * Kbit, "1.5Mbit/s": 1500 * Kbit, Gbit.String(): Gbit, "9600bit": 9600,
		"10": 0, "10mbps": 0, "-1mbit": 0, "nanmbit": 0, "1e9gbit": 0, "mbit": 0,
	} {
		var got Bandwidth
		if err := got.Set(text); got != want || (err == nil) != (want > 0) {
			t.Errorf("%q: %v, %v, want %v", text, got, err, want)
		}
	}
}

func TestDelayLinks(t *testing.T) {
	l, _ := newLayout("/run/x")
	mixed := Options{NAT: NATDialOut, SharedNetwork: []string{"east", "west"}, SameNodeAddresses: true}
	for _, c := range []struct {
		o          Options
		a, b, want string
	}{
		{Options{}, "west", "east/node1", "br0 [172.29.1.11] [172.29.2.2 172.29.2.11];"},
		{Options{NAT: NATDialOut}, "east", "west", "internet [203.0.113.33] [203.0.113.65];"},
		{Options{NAT: NATDialOut}, "east/node1", "east/kvstore", "private1 [172.29.1.2] [172.29.1.11];"},
		{mixed, "east", "west",
			"br0 [172.29.1.2 172.29.1.11] [172.29.2.2 172.29.2.11];internet [203.0.113.33] [203.0.113.65];"},
		{mixed, "east/node1", "north", "share a public address"},
		{Options{NATOf: map[string]NAT{"east": NATDialOut}}, "east", "west", "has no router"},
		{Options{}, "east", "east", "are the same"},
		{Options{}, "east", "south", `no cluster "south"`},
	} {
		c.o.Clusters = []string{"east", "west", "north"}
		c.o.Nodes = 1
		c.o.Distance = Distance{RTT: time.Second}
		s, err := newState(l, &c.o)
		if err != nil {
			t.Fatal(err)
		}
		if all, err := s.delayLinks(); err != nil || len(all) == 0 {
			t.Errorf("%+v has the initial links %v, %v", c.o, all, err)
		}
		got := ""
		links, err := s.linksOf(Delay{A: c.a, B: c.b})
		for _, link := range links {
			got += fmt.Sprintf("%s %v %v;", link.Bridge, link.A, link.B)
		}
		if (err == nil && got != c.want) || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s and %s: %s, %v, want %s", c.a, c.b, got, err, c.want)
		}
	}
}

func TestScenarioAtADistance(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const steps = `delay east west 80ms loss 2% rate 10mbit
delay east west/node1 0
kill node west/node2
within 2s: no backend of west/node2 in any kernel
`
		for rtt, enough := range map[time.Duration]bool{
			0: false, 100 * time.Millisecond: false, 250 * time.Millisecond: true,
		} {
			s := mustParse(t, steps, false)
			w := newFakeWorld()
			s.Setup.Distance.RTT = rtt
			w.notice = 2800 * time.Millisecond
			if err := s.run(t.Context(), w, nil); (err == nil) != enough {
				t.Errorf("at %v: %v", rtt, err)
			}
			want := []string{"east <-> west has RTT 80ms, loss 2 %, rate 10 Mbit/s", "east <-> west/node1 has RTT 0s"}
			if !slices.Equal(w.done[:2], want) {
				t.Errorf("the actions were %q", w.done)
			}
		}
	})
}

// networkOnly returns a bed with switches and routers, but without etcd or agents.
func networkOnly(t *testing.T, o Options) (*Bed, *State) {
	t.Helper()
	testenv.Bed(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	l, err := newLayout(dirs.New(t))
	must(err)
	b := builder{newBed(l)}
	must(b.makeDir())
	s, err := newState(l, &o)
	must(err)
	must(b.prepare(s, &o))
	must(b.fabric.makeNetwork(t.Context(), s))
	must(eachCluster(t.Context(), s, b.fabric.makeRouter))
	must(b.startDelays(t.Context()))
	return b.Bed, s
}

// echoPath leads from east's node to UDP and TCP echo servers on another node.
type echoPath struct {
	t       *testing.T
	ns, dst string
}

func newEchoPath(t *testing.T, b *Bed, cluster string, address netip.Addr) echoPath {
	t.Helper()
	var servers sync.WaitGroup
	t.Cleanup(servers.Wait)
	err := host.InNS(b.nodeNS(cluster, "node1"), func() error {
		packets, err := net.ListenPacket("udp", ":7")
		if err != nil {
			return err
		}
		t.Cleanup(func() { packets.Close() })
		servers.Go(func() { traffic.SendBack(packets) })
		streams, err := net.Listen("tcp", ":7")
		if err != nil {
			return err
		}
		t.Cleanup(func() { streams.Close() })
		servers.Go(func() { echoStreams(streams) })
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return echoPath{t, b.nodeNS("east", "node1"), netip.AddrPortFrom(address, 7).String()}
}

func (p echoPath) dial(network string) net.Conn {
	p.t.Helper()
	conn, err := dialIn(p.t.Context(), p.ns, network, p.dst)
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { conn.Close() })
	conn.SetDeadline(time.Now().Add(readyTimeout))
	return conn
}

// wantRTT checks that no round trip is faster than rtt, and that one is at most
// 40 ms slower. A busy machine only adds latency.
func (p echoPath) wantRTT(rtt time.Duration) {
	p.t.Helper()
	conn := p.dial("udp")
	for took := time.Hour; took > rtt+40*time.Millisecond; {
		began := time.Now()
		conn.Write([]byte{0})
		if _, err := conn.Read(make([]byte, 1)); err != nil {
			p.t.Fatalf("the RTT to %s was %v, want %v: %v", p.dst, took, rtt, err)
		}
		took = time.Since(began)
		if took < rtt {
			p.t.Fatalf("the RTT to %s is %v, want %v", p.dst, took, rtt)
		}
	}
}

// burst sends 50 datagrams in one GSO packet.
func (p echoPath) burst(size int) net.Conn {
	p.t.Helper()
	conn := p.dial("udp").(*net.UDPConn)
	raw, err := conn.SyscallConn()
	if err == nil {
		raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT, size) })
	}
	if err == nil {
		_, err = conn.Write(make([]byte, 50*size))
	}
	if err != nil {
		p.t.Fatal(err)
	}
	return conn
}

func wantEchoes(t *testing.T, conn net.Conn, n int) {
	t.Helper()
	for i := range n {
		if _, err := conn.Read(make([]byte, underlayMTU)); err != nil {
			t.Fatalf("%d of %d datagrams returned: %v", i, n, err)
		}
	}
}

// transfer echoes random data over TCP, and returns how long that took.
func (p echoPath) transfer(size int) time.Duration {
	p.t.Helper()
	conn := p.dial("tcp")
	sent := make([]byte, size)
	got := make([]byte, size)
	rand.Read(sent)
	began := time.Now()
	go conn.Write(sent)
	if _, err := io.ReadFull(conn, got); err != nil || !bytes.Equal(got, sent) {
		p.t.Fatalf("echoing %d bytes over TCP failed or corrupted them: %v", size, err)
	}
	took := time.Since(began)
	// The server's goroutine must end while the path still works.
	conn.(*net.TCPConn).CloseWrite()
	io.Copy(io.Discard, conn)
	return took
}

func mustDelay(t *testing.T, b *Bed, x, y string, d Distance) {
	t.Helper()
	if err := b.Delay(t.Context(), x, y, d); err != nil {
		t.Fatal(err)
	}
}

func delayStatus(t *testing.T, b *Bed) DelayStatus {
	t.Helper()
	st, err := b.Status(t.Context())
	if err != nil || len(st.Delays) != 1 {
		t.Fatalf("status is %+v, %v", st, err)
	}
	return st.Delays[0]
}

func TestDelay(t *testing.T) {
	testenv.Default(t)
	t.Parallel()
	const rtt = 60 * time.Millisecond
	b, s := networkOnly(t, Options{Clusters: []string{"east", "west", "north"}, Nodes: 1})
	west := newEchoPath(t, b, "west", s.Clusters[1].Nodes[0].Address)
	north := newEchoPath(t, b, "north", s.Clusters[2].Nodes[0].Address)
	set := func(d Distance) { t.Helper(); mustDelay(t, b, "east", "west", d) }

	set(Distance{RTT: rtt})
	west.wantRTT(rtt)
	north.wantRTT(0)
	if name, err := congestionControl(west.ns); err != nil || (name != "cubic" && name != "reno") {
		t.Errorf("the congestion control is %q, %v", name, err)
	}

	// Packets in flight survive a change and the removal.
	set(Distance{RTT: 10 * rtt})
	inFlight := west.burst(100)
	set(Distance{RTT: rtt})
	set(Distance{})
	west.wantRTT(0)
	wantEchoes(t, inFlight, 50)

	// Half is lost in each direction, by datagram rather than by GSO packet.
	set(Distance{RTT: rtt, Loss: 50, Protocol: l4.UDP})
	for range 4 {
		wantEchoes(t, west.burst(100), 1)
	}
	lost := delayStatus(t, b).Lost
	if lost < 100 || lost > 185 {
		t.Errorf("%d of 200 datagrams were lost, want about 150", lost)
	}
	west.transfer(50_000)
	if now := delayStatus(t, b).Lost; now > lost+30 {
		t.Errorf("%d packets were lost during a TCP transfer", now-lost)
	}

	// 500 kB take 0.4 s at this rate. The queue holds 50 full packets.
	set(Distance{RTT: rtt, Rate: 10 * Mbit})
	west.burst(1200)
	west.burst(1200)
	if took := west.transfer(500_000); took < 400*time.Millisecond+rtt {
		t.Errorf("500 kB took only %v at 10 Mbit/s", took)
	}
	if st := delayStatus(t, b); st.Overflowed == 0 || st.Carried < 700 {
		t.Errorf("status is %+v, want overflows and at least 700 packets", st)
	}

	// The MTU fault acts on segments, and healing removes both faults.
	set(Distance{RTT: rtt})
	if err := b.SetMTU(t.Context(), "east", "west", 1000); err != nil {
		t.Fatal(err)
	}
	tooBig := west.burst(973)
	wantEchoes(t, west.burst(972), 50)
	tooBig.SetDeadline(time.Now().Add(rtt))
	if _, err := tooBig.Read(make([]byte, underlayMTU)); !errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("a packet above the MTU passed: %v", err)
	}
	if err := b.Heal(t.Context(), "west", "east"); err != nil {
		t.Fatal(err)
	}
	west.wantRTT(0)
}

func TestInitialDistance(t *testing.T) {
	testenv.Release(t, testenv.Testbed)
	testenv.Tools(t, "ip", "nft")
	t.Parallel()
	const rtt = 60 * time.Millisecond
	for name, o := range map[string]Options{
		"IPv6":     {Underlay: UnderlayIPv6},
		"NAT":      {NAT: NATOneToOne, SameNodeAddresses: true},
		"IPv6 NAT": {NAT: NATOneToOne, Underlay: UnderlayIPv6},
	} {
		t.Run(name, func(t *testing.T) {
			o.Clusters = []string{"east", "west"}
			o.Nodes = 1
			o.Distance = Distance{RTT: rtt}
			b, s := networkOnly(t, o)
			address := s.Clusters[1].Nodes[0].Address
			if o.NAT != NATNone {
				address = s.Clusters[1].PublicAddress("node1")
			}
			west := newEchoPath(t, b, "west", address)
			west.wantRTT(rtt)
			west.transfer(100_000)

			// A node's delay takes precedence, and healing restores the initial one.
			mustDelay(t, b, "east/node1", "west", Distance{RTT: 2 * rtt})
			mustDelay(t, b, "west", "east", Distance{RTT: 3 * rtt})
			west.wantRTT(2 * rtt)
			if err := b.HealAll(t.Context()); err != nil {
				t.Fatal(err)
			}
			west.wantRTT(rtt)

			line := func() *Process {
				s, err := b.State()
				if err != nil {
					t.Fatal(err)
				}
				return s.DelayLine
			}
			if p := line(); p.signal(unix.SIGKILL) != nil || !p.waitGone(t.Context()) {
				t.Fatal("the delay line could not be killed")
			}
			if st := delayStatus(t, b); !strings.Contains(st.Problem, "not running") {
				t.Errorf("status of a dead delay line is %+v", st)
			}
			mustDelay(t, b, "east", "west", o.Distance)
			west.wantRTT(rtt)
			last := line()
			if err := b.Down(t.Context()); err != nil || last.alive() {
				t.Errorf("the delay line is alive after Down: %v, %v", last.alive(), err)
			}
		})
	}
}
