package links

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/clustermesh/table/tabletest"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
)

// fakePath is a data path that drops packets larger than its MTU.
type fakePath struct {
	mu    sync.Mutex
	links *Links
	mtu   int // in bytes; 0 drops everything
	rtt   time.Duration
	// jitter is the most that is added to a packet's RTT.
	jitter time.Duration
	// drop, if non-nil, decides whether to drop a packet that fits the MTU.
	drop func(to netip.Addr, size int) bool
	sent map[netip.Addr]int
}

func (f *fakePath) Send(node netip.Addr, nonce uint64) error { return f.SendPods(node, nonce, 0) }

func (f *fakePath) SendWhole(to netip.Addr, nonce uint64, size int, _ datapath.EchoEnds) error {
	return f.SendPods(to, nonce, size)
}

func (f *fakePath) SendPods(to netip.Addr, nonce uint64, size int) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.sent[to]++
	if f.mtu > 0 && size <= f.mtu && (f.drop == nil || !f.drop(to, size)) {
		time.AfterFunc(f.rtt+rand.N(f.jitter+1), func() {
			f.links.Answered(datapath.EchoAnswer{Nonce: nonce, At: time.Now()})
		})
	}
	return nil
}

func (f *fakePath) setMTU(bytes int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.mtu = bytes
}

// mtuRecorder records the calls of Config.Narrowed.
type mtuRecorder struct {
	mu  sync.Mutex
	mtu []int
	at  time.Time
}

func (x *mtuRecorder) narrowed(cluster string, mtu int) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.mtu = append(x.mtu, mtu)
	x.at = time.Now()
}

// take returns the MTUs reported since the last call, and the time of the last one.
func (x *mtuRecorder) take() ([]int, time.Time) {
	x.mu.Lock()
	defer x.mu.Unlock()
	mtu := x.mtu
	x.mtu = nil
	return mtu, x.at
}

// openLink opens a link to west over a fake path with the full pod MTU of 1390
// bytes.
func openLink(tables *table.Tables, path *fakePath) (*Links, *link, *mtuRecorder) {
	path.mtu = 1390
	path.sent = map[netip.Addr]int{}
	if path.rtt == 0 {
		path.rtt = 3 * time.Millisecond
	}
	x := &mtuRecorder{}
	path.links = New(Config{
		Tables: tables, Self: identity.NodeName{Cluster: "east", Node: "node1"}, Echo: path, MTU: 1390,
		Narrowed: x.narrowed, Closed: func(identity.Node, time.Time) string { return "UDP port 4789" },
	})
	path.links.Open("west")
	return path.links, path.links.get("west"), x
}

func westNode(n int) identity.Node {
	return identity.Node{
		Cluster: "west", ClusterID: 2, Name: "node" + string(rune('0'+n)),
		Address:  netip.AddrFrom4([4]byte{172, 29, 2, byte(10 + n)}),
		PodCIDRs: []netip.Prefix{netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 2, byte(n), 0}), 24)},
	}
}

// A link is healthy while echoes are answered, silent soon after they stop, and
// below the minimum MTU when only small ones are answered.
func TestLinkSaysWhatThePathDoes(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1), westNode(2), westNode(3))
	bubble.Test(t, func(t *testing.T) {
		path := &fakePath{}
		ls, l, _ := openLink(tables, path)
		defer ls.Close("west")

		time.Sleep(100 * time.Millisecond)
		if s := l.snapshot(); s.mtu != 1390 {
			t.Errorf("the MTU is not known soon: %+v", s)
		}
		time.Sleep(10 * time.Second)
		s := l.snapshot()
		if s.silent(time.Now()) || s.limit != 0 || s.belowMinMTU || s.loss() != 0 || s.rtt != 3*time.Millisecond ||
			s.mtu != 1390 {
			t.Errorf("all is well, and the link is %+v", s)
		}
		if len(path.sent) != echoNodes {
			t.Errorf("%d of 3 nodes are asked, want %d", len(path.sent), echoNodes)
		}
		path.setMTU(500)
		time.Sleep(2 * time.Second)
		s = l.snapshot()
		if s.silent(time.Now()) || !s.belowMinMTU {
			t.Errorf("packets above 500 bytes are lost, and the link is %+v", s)
		}
		path.setMTU(0)
		time.Sleep(6 * time.Second)
		s = l.snapshot()
		if !s.silent(time.Now()) || s.loss() == 0 {
			t.Errorf("nothing gets through, and the link is %+v", s)
		}
		path.setMTU(1390)
		time.Sleep(5 * time.Second)
		s = l.snapshot()
		if s.silent(time.Now()) || s.limit != 0 || s.belowMinMTU || s.mtu != 1390 {
			t.Errorf("all is well again, and the link is %+v", s)
		}
	})
}

// Dead nodes are not probed while there are live ones, so that a node failure
// does not look like a link failure.
func TestLinkAsksWhoIsAlive(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1), westNode(2), westNode(3))
	ls := New(Config{Tables: tables, Self: identity.NodeName{Cluster: "east", Node: "node1"}, MTU: 1450})
	asked := ls.NodesToAsk("west")
	tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("west", asked[0].Name, true))
	tabletest.Until(t, tables, tables.Liveness, "it is dead", func(txn statedb.ReadTxn) bool {
		return tables.Liveness.NumObjects(txn) == 1
	})
	for _, n := range ls.NodesToAsk("west") {
		if n.Name == asked[0].Name {
			t.Errorf("the dead %s is asked, and two others live", n.Name)
		}
	}
	tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("west", asked[1].Name, true))
	if nodes := ls.NodesToAsk("west"); len(nodes) != 1 {
		t.Errorf("probed are %v, want only the live node", nodes)
	}
}

// A peer's nodes learn of this one at different times, and do not reply until
// then. Counting that as loss would mark a new peering as degraded.
func TestJoiningLosesNothing(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1), westNode(2))
	bubble.Test(t, func(t *testing.T) {
		late := westNode(2)
		knows := time.Now().Add(3 * time.Second)
		path := &fakePath{drop: func(to netip.Addr, _ int) bool {
			return to == late.PodSide() && time.Now().Before(knows)
		}}
		ls, _, _ := openLink(tables, path)
		defer ls.Close("west")
		time.Sleep(6 * time.Second)
		if got := ls.Path("west", true).Loss; got != 0 {
			t.Errorf("after a node's first answer %.1f %% count as lost", got)
		}

		path.mu.Lock()
		knows = time.Now().Add(4 * time.Second)
		path.mu.Unlock()
		time.Sleep(7 * time.Second)
		if got := ls.Path("west", true).Loss; got < 2 {
			t.Errorf("a node that had answered was silent for a while, and %.1f %% count as lost", got)
		}
	})
}

func TestOneLostEchoWeighsTheSameOnANewLink(t *testing.T) {
	loss := func(lost, answered int) float64 {
		return linkState{
			window: append(make([]echoResult, lost), slices.Repeat([]echoResult{{ok: true}}, answered)...),
		}.loss()
	}
	if young, old := loss(1, 9), loss(1, echoWindow-1); young != old || old == 0 {
		t.Errorf("%.1f %% among 10, %.1f %% among %d", young, old, echoWindow)
	}
	if got := loss(2, 8); got != 20 {
		t.Errorf("2 of 10 are %.1f %%", got)
	}
}

// withTenClusters runs a test on links to west and eight other peers, which are all idle.
func withTenClusters(t *testing.T, test func(*testing.T, *fakePath, *mtuRecorder)) {
	tables := tabletest.New(t)
	clusters := []string{"west", "a", "b", "c", "d", "e", "f", "g", "h"}
	for i, cluster := range clusters {
		node := westNode(i + 1)
		node.Cluster = cluster
		tabletest.Put(t, tables, tables.Nodes, node)
	}

	bubble.Test(t, func(t *testing.T) {
		path := &fakePath{}
		ls, _, narrowed := openLink(tables, path)
		for _, cluster := range clusters[1:] {
			ls.Open(cluster)
		}
		for _, cluster := range clusters {
			defer ls.Close(cluster)
		}

		time.Sleep(10 * time.Second)
		test(t, path, narrowed)
	})
}

func TestIdlePeersShareTheProbesOfOne(t *testing.T) {
	withTenClusters(t, func(t *testing.T, path *fakePath, _ *mtuRecorder) {
		path.mu.Lock()
		clear(path.sent)
		path.mu.Unlock()
		for range 600 {
			time.Sleep(100 * time.Millisecond)
			if p := path.links.Path("west", true); !p.OK {
				t.Fatalf("an idle path is not ok: %+v", p)
			}
		}

		path.mu.Lock()
		defer path.mu.Unlock()
		total := 0
		for _, echoes := range path.sent {
			total += echoes
		}
		if onePeer := 2 * int(time.Minute/echoInterval); len(path.sent) != 9 || total > onePeer*11/10 {
			t.Errorf("%d echoes to %d peers in a minute, want about %d to 9", total, len(path.sent), onePeer)
		}
	})
}

func TestTrafficEndsAnIdlePause(t *testing.T) {
	withTenClusters(t, func(t *testing.T, path *fakePath, _ *mtuRecorder) {
		for path.links.Path("west", true).Last > 100 {
			time.Sleep(10 * time.Millisecond)
		}
		path.setMTU(1300)
		path.links.Used("west")

		time.Sleep(2 * time.Second)
		if p := path.links.Path("west", true); p.MTU != 1300 {
			t.Errorf("2 s after the first traffic into a black hole, the path is %+v", p)
		}
	})
}

func TestIdlePathIsSilentOnlyAfterSeveralLostBursts(t *testing.T) {
	withTenClusters(t, func(t *testing.T, path *fakePath, _ *mtuRecorder) {
		for path.links.Path("west", true).Last > 100 {
			time.Sleep(10 * time.Millisecond)
		}
		path.setMTU(0)

		// The next burst is 2.7 s away.
		for range 50 {
			time.Sleep(100 * time.Millisecond)
			if p := path.links.Path("west", true); !p.OK {
				t.Fatalf("the path is given up after one lost burst: %+v", p)
			}
		}
		time.Sleep(time.Second)
		if p := path.links.Path("west", true); p.OK {
			t.Errorf("6 s into an outage, the path is %+v", p)
		}
	})
}

func TestIdlePathWithoutNodesIsNotOK(t *testing.T) {
	withTenClusters(t, func(t *testing.T, path *fakePath, _ *mtuRecorder) {
		tables := path.links.cfg.Tables
		tabletest.Remove(t, tables, tables.Nodes, "west/node1")

		time.Sleep(10 * time.Second)
		if p := path.links.Path("west", true); p.OK {
			t.Errorf("10 s after the last node that can be probed, the path is %+v", p)
		}
	})
}
