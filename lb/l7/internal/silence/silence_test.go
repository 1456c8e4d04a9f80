package silence

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"causeway/internal/dev/testenv"
	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/blackhole"
	"causeway/lb/l7/state"
)

var web = lb.PortKey{Service: lb.Name{Namespace: "shop", Name: "web"}, Port: "80", Protocol: l4.TCP, Family: lb.IPv4}

const alice, bob, denied = 1, 2, 3

// bed is a watch on east/own whose ticks the test makes.
type bed struct {
	*Watch
	t      *testing.T
	pods   map[string]*blackhole.Listener
	opened int
}

// newBed takes the pods' names, as CLUSTER/NODE/POD.
func newBed(t *testing.T, pods ...string) *bed {
	b := &bed{t: t, pods: map[string]*blackhole.Listener{}}
	b.Watch = New(balance.NewTable(), b.openProbe, slog.New(slog.DiscardHandler))
	t.Cleanup(b.closeProbes)

	updates := []state.Update{
		{Self: &state.Self{Cluster: "east", Node: "own"}}, {Route: &lb.Route{Port: web, Options: lb.DefaultL7Options()}},
	}
	for _, name := range pods {
		b.pods[name] = blackhole.Listen(t)
		at := b.pods[name].AddrPort()
		parts := strings.Split(name, "/")
		key := lb.TargetKey{Port: web, Address: at.Addr(), Number: at.Port()}
		updates = append(updates, state.Update{Target: &lb.Target{TargetKey: key, Cluster: parts[0], Node: parts[1]}})
	}
	b.table.Apply(append(updates, state.Update{Synced: true}))
	return b
}

// openProbe plays a network policy that drops everything of one identity.
func (b *bed) openProbe(p balance.Path) (int, error) {
	b.opened++
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK, 0)
	if err == nil && p.Identity == denied {
		drop := unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
		err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &drop)
	}
	return fd, err
}

func (b *bed) path(pod string, identity uint32) balance.Path {
	all := b.table.Ports()[0].Endpoints()
	at := b.pods[pod].AddrPort()
	i := slices.IndexFunc(all, func(e *balance.Endpoint) bool { return e.Address() == at })
	return balance.Path{Endpoint: all[i], Identity: identity}
}

// used records that an identity has connected to every pod.
func (b *bed) used(identity uint32) {
	for pod := range b.pods {
		path := b.path(pod, identity)
		b.addWitness(b.nodeOf(path), path)
	}
}

func (b *bed) each(prefix string, do func(*blackhole.Listener)) {
	for name, pod := range b.pods {
		if strings.HasPrefix(name, prefix) {
			do(pod)
		}
	}
}

// pass moves the clock, and makes one tick.
func (b *bed) pass(d time.Duration) {
	b.start = b.start.Add(-d)
	b.tick(b.now())
}

// overdue lets a dial go unanswered, and waits for the verdicts.
func (b *bed) overdue(pod string, identity uint32) {
	path := b.path(pod, identity)
	dial := &Conn{watch: b.Watch, path: path, node: b.nodeOf(path)}
	dial.Sent()
	b.pass(ackWait + tickInterval)
	dial.since.Store(0)
	b.pass(probeWait + tickInterval)
}

func (b *bed) silent(identity uint32) string {
	var names []string
	for pod := range b.pods {
		if b.path(pod, identity).Silent() {
			names = append(names, pod)
		}
	}
	slices.Sort(names)
	return strings.Join(names, " ")
}

func (b *bed) want(identity uint32, pods string) {
	b.t.Helper()
	if got := b.silent(identity); got != pods {
		b.t.Errorf("silent for identity %d: got %q, want %q", identity, got, pods)
	}
}

var mesh = []string{"east/own/a", "east/1/a", "east/2/a", "west/1/a", "west/1/b", "west/2/a", "west/3/a"}

func TestOneOverdueConnectionFindsTheWholeOutage(t *testing.T) {
	for _, tc := range []struct{ cut, overdue, silent string }{
		{"nothing", "west/1/a", ""},
		{"west/1/a", "west/1/a", "west/1/a"},
		{"west/1", "west/1/a", "west/1/a west/1/b"},
		{"west", "west/1/a", "west/1/a west/1/b west/2/a west/3/a"},
		{"east", "east/1/a", "east/1/a east/2/a"},
		{"east", "east/own/a", "east/own/a"},
	} {
		for _, warm := range []bool{false, true} {
			t.Run(fmt.Sprint(tc.cut, " ", tc.overdue, " ", warm), func(t *testing.T) {
				b := newBed(t, mesh...)
				if warm {
					b.used(alice)
				}
				b.each(tc.cut, (*blackhole.Listener).Cut)
				b.overdue(tc.overdue, alice)
				b.want(alice, tc.silent)

				for range 5 {
					b.pass(maxInterval)
				}
				b.want(alice, tc.silent)

				b.each(tc.cut, (*blackhole.Listener).Restore)
				b.pass(maxInterval)
				b.pass(tickInterval)
				b.want(alice, "")
			})
		}
	}
}

func TestOutageHoldsForAllClients(t *testing.T) {
	const west = "west/1/a west/1/b west/2/a west/3/a"
	b := newBed(t, mesh...)
	b.used(alice)
	b.used(bob)
	b.each("west", (*blackhole.Listener).Cut)
	b.overdue("west/2/a", alice)
	b.want(bob, west)

	// Without a path of its own that has worked, a client has only dials at stake.
	b = newBed(t, mesh...)
	b.each("west", (*blackhole.Listener).Cut)
	b.overdue("west/2/a", alice)
	b.want(bob, "")
	b.overdue("west/3/a", bob)
	b.want(bob, west)
	b.want(alice, west)
}

func TestDeniedClientMovesNoOther(t *testing.T) {
	for _, before := range [][]uint32{nil, {alice}, {denied}, {alice, denied}} {
		b := newBed(t, mesh...)
		for _, identity := range before {
			b.used(identity)
		}
		for _, pod := range mesh {
			b.overdue(pod, denied)
			b.want(alice, "")
			if !b.path(pod, denied).Silent() {
				t.Errorf("after %v: the denied client does not avoid %s", before, pod)
			}
		}
	}
}

// Every witness is dead, but the pod that a request asks for is not.
func TestWantedPathEndsAVerdictThatIsTooWide(t *testing.T) {
	b := newBed(t, "west/1/a", "west/2/a", "west/3/a", "west/4/a", "west/alive/a")
	for _, pod := range []string{"west/1/a", "west/2/a", "west/3/a", "west/4/a"} {
		path := b.path(pod, alice)
		b.addWitness(b.nodeOf(path), path)
		b.pods[pod].Cut()
	}
	b.overdue("west/1/a", alice)
	alive := b.path("west/alive/a", alice)
	if !alive.Silent() {
		t.Fatal("the cluster is not silent, so there is nothing to test")
	}

	if _, err := b.table.Ports()[0].Pick(&balance.Query{Identity: alice, Only: alive.Endpoint}); err != nil {
		t.Fatal(err)
	}
	b.pass(minInterval)
	b.pass(tickInterval)
	b.want(alice, "west/1/a")
}

func TestProbingEnds(t *testing.T) {
	for name, end := range map[string]func(*bed, *lb.Target){
		"unwanted":  func(b *bed, _ *lb.Target) { b.pass(forgetTime) },
		"removed":   func(b *bed, x *lb.Target) { b.table.Apply([]state.Update{{TargetGone: &x.TargetKey}}) },
		"node down": func(b *bed, x *lb.Target) { x.NodeDown = true; b.table.Apply([]state.Update{{Target: x}}) },
	} {
		t.Run(name, func(t *testing.T) {
			b := newBed(t, "west/1/a", "west/2/a")
			b.each("west", (*blackhole.Listener).Cut)
			b.overdue("west/1/a", alice)

			opened := b.opened
			for _, e := range b.table.Ports()[0].Endpoints() {
				end(b, new(*e.Target()))
			}
			b.pass(maxInterval)
			if b.opened != opened || b.tick(b.now()) {
				t.Errorf("%d more probes, and %d inquiries are left", b.opened-opened, len(b.inquiries))
			}
		})
	}
}

func TestDistantClusterGetsItsRTT(t *testing.T) {
	const rtt = 2 * time.Second
	b := newBed(t, "west/1/a")
	b.table.Apply([]state.Update{{Cluster: &state.Cluster{Name: "west", RTT: rtt}}})
	b.pods["west/1/a"].Cut()

	path := b.path("west/1/a", alice)
	began := b.now()
	(&Conn{watch: b.Watch, path: path, node: b.nodeOf(path)}).Sent()
	b.tick(began + rtt)
	if b.opened > 0 {
		t.Error("a dial is overdue after one RTT")
	}
	b.pass(2 * rtt)
	b.tick(began + 3*rtt)
	b.want(alice, "")
	b.pass(2 * rtt)
	b.want(alice, "west/1/a")
}

// The dial has found its path in order, but reaches the watch only after the verdict.
func TestLateDialIsCanceled(t *testing.T) {
	b := newBed(t, "west/1/a")
	b.pods["west/1/a"].Cut()
	path := b.path("west/1/a", alice)
	ctx, cancel := context.WithCancelCause(t.Context())
	defer cancel(nil)
	dial := &Conn{watch: b.Watch, path: path, node: b.nodeOf(path), cancel: cancel}

	b.overdue("west/1/a", alice)
	dial.Sent()
	b.pass(tickInterval)
	if err := context.Cause(ctx); err != ErrNoAnswer {
		t.Errorf("the dial has ended with %v, want %v", err, ErrNoAnswer)
	}
}

func TestApplicationSeesNoProbe(t *testing.T) {
	// The kernel completes the handshake after 200 ms, so a run that stalls proves nothing.
	var b *bed
	testenv.Eventually(t, "a run has no stall", func() bool {
		b = newBed(t, "west/1/a")
		began := time.Now()
		b.overdue("west/1/a", alice)
		return time.Since(began) < 100*time.Millisecond
	})
	if b.opened == 0 || len(b.probes) > 0 {
		t.Fatalf("%d probes were sent, and %d are still open", b.opened, len(b.probes))
	}

	conn := b.connect("west/1/a")
	first, err := b.pods["west/1/a"].Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer first.Close()
	if first.RemoteAddr().String() != conn.LocalAddr().String() {
		t.Error("the server has accepted a probe")
	}
}

func (b *bed) connect(pod string) net.Conn {
	conn, err := net.Dial("tcp", b.pods[pod].Addr().String())
	if err != nil {
		b.t.Fatal(err)
	}
	b.t.Cleanup(func() { conn.Close() })
	return conn
}

// The server never reads, so a large request fills its window.
func TestSlowApplicationIsNotOverdue(t *testing.T) {
	for name, size := range map[string]int{"small request": 100, "zero window": 64 << 20} {
		t.Run(name, func(t *testing.T) {
			b := newBed(t, "west/1/a")
			conn := b.connect("west/1/a")
			c := b.Follow(conn, b.path("west/1/a", alice))
			c.Sent()
			go conn.Write(make([]byte, size))
			testenv.Eventually(t, "the server's kernel has taken all it can", func() bool {
				info := tcpInfo(c.socket)
				return info.Bytes_acked > 1 && info.Unacked == 0 && (info.Snd_wnd == 0) == (size > 100)
			})

			// The window may open once more.
			testenv.Eventually(t, "the connection is no longer watched", func() bool {
				b.pass(time.Minute)
				return len(b.waiting) == 0
			})
			if b.opened > 0 {
				t.Errorf("%d probes were sent", b.opened)
			}
		})
	}
}

func TestRequestsAllocateNothing(t *testing.T) {
	b := newBed(t, "west/1/a")
	c := b.Follow(b.connect("west/1/a"), b.path("west/1/a", alice))
	allocations := testing.AllocsPerRun(100, func() {
		c.Sent()
		c.Received()
		b.pass(tickInterval)
	})
	if allocations > 0 || len(b.waiting) > 0 {
		t.Errorf("%v allocations, and %d connections are still watched", allocations, len(b.waiting))
	}
}

// The cluster lives on, so each node has a verdict of its own, and they share the sockets.
func TestManySilentNodesStaySilent(t *testing.T) {
	var pods []string
	for i := range 100 {
		pods = append(pods, fmt.Sprintf("west/%03d/a", i), fmt.Sprintf("west/%03d/b", i))
	}
	b := newBed(t, pods...)
	b.each("west", (*blackhole.Listener).Cut)

	var dials []*Conn
	for i := 0; i < len(pods); i += 2 {
		path := b.path(pods[i], alice)
		dials = append(dials, &Conn{watch: b.Watch, path: path, node: b.nodeOf(path)})
		dials[i/2].Sent()
	}
	pass := func() {
		b.clusters["west"].heard.note(b.now() + time.Hour)
		b.pass(tickInterval)
		if len(b.probes) > maxProbes {
			t.Fatalf("%d probes are open", len(b.probes))
		}
	}
	for i := 0; i < 100 && b.silent(alice) != strings.Join(pods, " "); i++ {
		pass()
	}
	for _, dial := range dials {
		dial.since.Store(0)
	}
	for range 30 {
		pass()
	}
	b.want(alice, strings.Join(pods, " "))
}
