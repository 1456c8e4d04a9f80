package links

import (
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
)

// randomLoss drops the given share of packets in each direction.
func randomLoss(share float64, seed uint64) func(netip.Addr, int) bool {
	chance := rand.New(rand.NewPCG(seed, 2))
	return func(netip.Addr, int) bool {
		request := chance.Float64()
		reply := chance.Float64()
		return request < share || reply < share
	}
}

// watch fails the test if the path has a problem at any time during d.
func watch(t *testing.T, ls *Links, d time.Duration) {
	t.Helper()
	for start := time.Now(); time.Since(start) < d; time.Sleep(200 * time.Millisecond) {
		if path := ls.Path("west", true); path.Problem != "" {
			t.Fatalf("after %s: %s", time.Since(start), path.Problem)
		}
	}
}

// A distant peer is connected after one round trip and stays so, and only real
// loss is reported.
func TestDistantPeerIsConnected(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1), westNode(2))
	for _, c := range []struct {
		rtt  time.Duration
		loss float64
	}{
		{250 * time.Millisecond, 0}, {250 * time.Millisecond, 0.02},
		{800 * time.Millisecond, 0}, {800 * time.Millisecond, 0.05},
	} {
		bubble.Test(t, func(t *testing.T) {
			ls, _, recorder := openLink(tables, &fakePath{rtt: c.rtt, jitter: c.rtt / 5, drop: randomLoss(c.loss, 1)})
			defer ls.Close("west")
			watch(t, ls, c.rtt*3/2)
			if path := ls.Path("west", true); !path.OK {
				t.Errorf("%+v: the path is %+v", c, path)
			}
			loss := 0.0
			for range 10 {
				watch(t, ls, time.Minute)
				loss += ls.Path("west", true).Loss / 10
			}
			if want := 200 * c.loss; loss < want/2 || loss > want*3/2 {
				t.Errorf("%+v: %.1f%% of round trips count as lost, want %.0f%%", c, loss, want)
			}
			if got, _ := recorder.take(); len(got) != 0 || ls.Path("west", true).MTU != 1390 {
				t.Errorf("%+v: the MTU was set to %v", c, got)
			}
		})
	}
}

// Replies count after their timeout, so the timeout follows a sudden rise of the
// RTT.
func TestLateRepliesCount(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1))
	bubble.Test(t, func(t *testing.T) {
		path := &fakePath{}
		ls, _, _ := openLink(tables, path)
		defer ls.Close("west")
		watch(t, ls, 5*time.Second)
		path.mu.Lock()
		path.rtt = 1500 * time.Millisecond
		path.mu.Unlock()
		watch(t, ls, 30*time.Second)
		if got := ls.Path("west", true); got.RTT != 1500 || got.Loss != 0 {
			t.Errorf("the path is %+v", got)
		}
		if rtt, err := ls.AskPods(t.Context(), westNode(1), echoTimeout); err != nil {
			t.Errorf("a check takes %s: %v", rtt, err)
		}
	})
}

// The exact path MTU is found at a distance and under loss, by the monitor and by
// a check.
func TestNarrowPathAtADistance(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1), westNode(2))
	const rtt = 800 * time.Millisecond
	var took []time.Duration
	for seed := range uint64(40) {
		bubble.Test(t, func(t *testing.T) {
			mtu := 700 + 17*int(seed)
			path := &fakePath{rtt: rtt, jitter: rtt / 20, drop: randomLoss(0.05, seed)}
			ls, _, recorder := openLink(tables, path)
			defer ls.Close("west")
			watch(t, ls, 10*time.Second)
			cut := time.Now()
			path.setMTU(mtu)
			watch(t, ls, 40*time.Second)
			got, at := recorder.take()
			took = append(took, at.Sub(cut))
			if !slices.Equal(got, []int{mtu}) {
				t.Errorf("the MTUs found are %v, want %d", got, mtu)
			}
			through, lost, err := ls.Measure(t.Context(), []identity.Node{westNode(1)}, 500*time.Millisecond)
			if through != mtu || lost != 1390 || err != nil {
				t.Errorf("a check finds %d and %d, %v; want %d", through, lost, err, mtu)
			}
		})
	}
	slices.Sort(took)
	t.Logf("found after %s in the median, and %s at worst", took[len(took)/2], took[len(took)-1])
	if took[len(took)/2] > 15*rtt {
		t.Error("that is too slow")
	}
}

// policer is a token bucket whose other traffic takes all that it can, so that it
// holds less than one full packet. Small packets pass more often than large ones.
func policer(seed uint64) func(netip.Addr, int) bool {
	chance := rand.New(rand.NewPCG(seed, 3))
	tokens := 0
	last := time.Time{}
	return func(_ netip.Addr, size int) bool {
		if now := time.Now(); now.After(last) {
			tokens = chance.IntN(1500)
			last = now
		}
		size = max(size, 60)
		if size > tokens {
			return true
		}
		tokens -= size
		return false
	}
}

func TestCongestionIsNoNarrowPath(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1), westNode(2))
	chance := rand.New(rand.NewPCG(1, 4))
	for name, drop := range map[string]func(netip.Addr, int) bool{
		"a policer":  policer(1),
		"heavy loss": randomLoss(0.2, 1),
		// As in a queue that is limited in bytes.
		"loss that grows with the size": func(_ netip.Addr, size int) bool { return size > chance.IntN(1600) },
	} {
		bubble.Test(t, func(t *testing.T) {
			ls, l, recorder := openLink(tables, &fakePath{rtt: 80 * time.Millisecond, drop: drop})
			defer ls.Close("west")
			for range 1200 {
				time.Sleep(500 * time.Millisecond)
				if got, _ := recorder.take(); len(got) != 0 || l.snapshot().belowMinMTU {
					t.Fatalf("%s: the MTU was set to %v; below the minimum: %t", name, got, l.snapshot().belowMinMTU)
				}
			}
		})
	}
}

// When a partition heals, gossip notices before the link does. The sessions must
// not be renewed in between.
func TestNoRenewalWhenAPartitionHeals(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1))
	bubble.Test(t, func(t *testing.T) {
		var renewals atomic.Int32
		path := &fakePath{mtu: 1390, rtt: 250 * time.Millisecond, sent: map[netip.Addr]int{}}
		path.links = New(Config{
			Tables: tables, Echo: path, MTU: 1390, Renew: func(identity.NodeName, time.Time) { renewals.Add(1) },
		})
		path.links.Open("west")
		defer path.links.Close("west")
		for i := range 10 {
			time.Sleep(5 * time.Second)
			path.setMTU(0)
			time.Sleep(20*time.Second + time.Duration(i)*130*time.Millisecond)
			if renewals.Swap(0) == 0 {
				t.Fatal("a silent link is not renewed")
			}
			path.setMTU(1390)
			tabletest.Put(t, tables, tables.Reaches,
				identity.Reach{Cluster: "west", State: identity.Reachable, Since: time.Now()})
			time.Sleep(5 * time.Second)
			if renewals.Load() != 0 {
				t.Fatal("the sessions were renewed after the partition")
			}
		}
	})
}
