package links

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"slices"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/internal/dev/testenv/bubble"
)

// The limit matches a reduced path MTU exactly within 1.2 s, whatever the
// timing and latency, and is removed soon after the path recovers.
func TestNarrowPathIsMeasuredAtOnce(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1), westNode(2))
	for _, rtt := range []time.Duration{
		50 * time.Microsecond, 3 * time.Millisecond, 40 * time.Millisecond, 80 * time.Millisecond,
	} {
		for _, mtu := range []int{576, 577, 1000, 1290, 1388, 1389} {
			bubble.Test(t, func(t *testing.T) {
				path := &fakePath{rtt: rtt}
				ls, l, recorder := openLink(tables, path)
				defer ls.Close("west")
				time.Sleep(5*time.Second + rand.N(echoInterval))
				if got, _ := recorder.take(); len(got) != 0 {
					t.Errorf("nothing has changed, and told was %v", got)
				}
				cut := time.Now()
				path.setMTU(mtu)
				time.Sleep(2 * time.Second)
				got, at := recorder.take()
				if !slices.Equal(got, []int{mtu}) || at.Sub(cut) > 1200*time.Millisecond {
					t.Errorf("rtt %s: told was %v, %s after the way was cut to %d bytes", rtt, got, at.Sub(cut), mtu)
				}
				if s := l.snapshot(); s.limit != mtu || s.mtu != mtu || s.prevLimit != 1390 || s.silent(time.Now()) {
					t.Errorf("the link is %+v", s)
				}
				healed := time.Now()
				path.setMTU(1390)
				time.Sleep(8 * time.Second)
				got, at = recorder.take()
				if !slices.Equal(got, []int{0}) ||
					at.Sub(healed) > raiseInterval+echoTimeout {
					t.Errorf("told was %v, %s after the way was well again", got, at.Sub(healed))
				}
				if s := l.snapshot(); s.limit != 0 || s.mtu != 1390 || s.prevLimit != mtu {
					t.Errorf("the link is %+v", s)
				}
			})
		}
	}
}

// The limit follows the path MTU down and up, and is removed with the peer.
func TestPathsChangeAgain(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1))
	bubble.Test(t, func(t *testing.T) {
		path := &fakePath{}
		ls, _, recorder := openLink(tables, path)
		for _, step := range []struct{ carries, within int }{{1300, 2}, {1200, 2}, {1350, 45}, {700, 2}} {
			path.setMTU(step.carries)
			time.Sleep(time.Duration(step.within) * time.Second)
			if got, _ := recorder.take(); !slices.Equal(got, []int{step.carries}) {
				t.Errorf("the way carries %d, and told was %v", step.carries, got)
			}
		}
		ls.Close("west")
		if got, _ := recorder.take(); !slices.Equal(got, []int{0}) {
			t.Errorf("the peer is gone, and told was %v", got)
		}
	})
}

// A path MTU that is low from the start is detected immediately.
func TestNarrowFromTheBeginning(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1))
	bubble.Test(t, func(t *testing.T) {
		path := &fakePath{drop: func(_ netip.Addr, size int) bool { return size > 1100 }}
		ls, l, recorder := openLink(tables, path)
		defer ls.Close("west")
		time.Sleep(500 * time.Millisecond)
		if got, _ := recorder.take(); !slices.Equal(got, []int{1100}) || l.snapshot().mtu != 1100 {
			t.Errorf("told was %v, and the link is %+v", got, l.snapshot())
		}
	})
}

// A node that advertises a smaller MTU is probed only up to that size, and does
// not lower the limit for the rest of its cluster.
func TestNodesLinksAreTheirOwn(t *testing.T) {
	tables := tabletest.New(t)
	small := westNode(2)
	small.MTU = 1200
	tabletest.Put(t, tables, tables.Nodes, westNode(1), small)
	bubble.Test(t, func(t *testing.T) {
		path := &fakePath{drop: func(to netip.Addr, size int) bool { return to == small.PodSide() && size > 1200 }}
		ls, l, recorder := openLink(tables, path)
		defer ls.Close("west")
		time.Sleep(5 * time.Second)
		if got, _ := recorder.take(); len(got) != 0 || l.snapshot().mtu != 1390 {
			t.Errorf("told was %v, and the link is %+v", got, l.snapshot())
		}
	})
}

// Random loss, burst loss and short outages are not mistaken for a smaller MTU.
func TestLossIsNoNarrowPath(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1), westNode(2))
	bubble.Test(t, func(t *testing.T) {
		chance := rand.New(rand.NewPCG(1, 2))
		path := &fakePath{drop: func(netip.Addr, int) bool { return chance.IntN(100) < 5 }}
		ls, l, recorder := openLink(tables, path)
		defer ls.Close("west")
		for range 60 { // seconds
			path.setMTU(0)
			time.Sleep(200 * time.Millisecond)
			path.setMTU(1390)
			time.Sleep(800 * time.Millisecond)
		}
		if got, _ := recorder.take(); len(got) != 0 || l.snapshot().mtu != 1390 {
			t.Errorf("told was %v, and the link is %+v", got, l.snapshot())
		}
	})
}

// With many peers, each is probed less often.
func TestEchoesDoNotGrowWithTheMesh(t *testing.T) {
	ls := &Links{links: map[string]*link{}}
	sent := func() float64 { return float64(len(ls.links)) / ls.interval(false).Seconds() }
	for i := range echoPeers {
		ls.links[fmt.Sprint(i)] = &link{}
	}
	few := sent()
	for i := range 200 {
		ls.links[fmt.Sprint("more", i)] = &link{}
	}
	if many := sent(); many > few*1.01 {
		t.Errorf("%d peers are asked %.0f times a second, %d %.0f times", echoPeers, few, len(ls.links), many)
	}
}

func TestLadder(t *testing.T) {
	for above := 575; above < 1400; above += 7 {
		for most := above + 1; most < 1500; most++ {
			sizes := sweepSizes(above, most)
			descends := slices.IsSortedFunc(sizes, func(a, b int) int { return b - a }) &&
				len(slices.Compact(slices.Clone(sizes))) == len(sizes)
			if sizes[0] != most || sizes[len(sizes)-1] != above+1 || !descends || len(sizes) > sweepSteps+1 {
				t.Fatalf("between %d and %d: %v", above, most, sizes)
			}
		}
	}
}

// UDP segmentation offload puts a packet into one buffer with a larger one
// before it, and a Linux router drops the whole buffer.
func TestPacketsThatShareABuffer(t *testing.T) {
	tables := tabletest.New(t)
	tabletest.Put(t, tables, tables.Nodes, westNode(1))
	bubble.Test(t, func(t *testing.T) {
		const mtu = 1290
		var last struct {
			size int
			at   time.Time
		}
		path := &fakePath{drop: func(_ netip.Addr, size int) bool {
			lost := size > mtu || (size < last.size && last.size > mtu && time.Now().Equal(last.at))
			last.size = size
			last.at = time.Now()
			return lost
		}}
		ls, _, recorder := openLink(tables, path)
		defer ls.Close("west")
		time.Sleep(2 * time.Second)
		if got, _ := recorder.take(); !slices.Equal(got, []int{mtu}) {
			t.Errorf("the MTUs found are %v, want %d", got, mtu)
		}
	})
}
