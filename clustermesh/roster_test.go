package clustermesh

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"causeway/clustermesh/table/tabletest"
	"causeway/identity"
	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore"
)

func TestRosterChoosesLiveNodes(t *testing.T) {
	tables := tabletest.New(t)
	add := func(i int) {
		n := node(fmt.Sprint("node", i), fmt.Sprint("172.29.2.", 10+i), fmt.Sprintf("10.2.%d.0/24", i))
		n.PeeringPort = 7958
		tabletest.Put(t, tables, tables.Nodes, n)
	}
	r := NewRoster(tables, identity.NodeName{Cluster: "west", Node: "node2"})
	tabletest.Run(t, func(ctx context.Context) error { r.Run(ctx, func() {}); return nil })
	add(1)
	add(2)
	tabletest.Eventually(t, "two nodes", func() bool { return r.Nodes() == 2 })
	if got := r.Proxies("east"); got != nil || r.Rank() != 1 {
		t.Errorf("two nodes: proxies %v, rank %d", got, r.Rank())
	}
	for i := 3; i <= 9; i++ {
		add(i)
	}
	tabletest.Eventually(t, "nine nodes", func() bool { return r.Nodes() == 9 })
	first := map[string]bool{}
	for i := range 50 {
		first[r.Proxies(fmt.Sprint("peer", i))[0].Node] = true
	}
	if len(first) < 6 {
		t.Errorf("the first proxies of 50 peers: %v", first)
	}
	before := r.Proxies("east")
	i := slices.IndexFunc(before, func(p kvstore.Proxy) bool { return !p.Self })
	if at := netip.MustParseAddrPort(before[i].Address); at.Port() != 7958 {
		t.Errorf("a proxy's address is %s", at)
	}
	tabletest.Put(t, tables, tables.Liveness, tabletest.Dead("west", before[i].Node, true))
	tabletest.Eventually(t, "eight nodes", func() bool { return r.Nodes() == 8 })
	if got, want := r.Proxies("east")[:3], slices.Delete(before, i, i+1); !slices.Equal(got, want) {
		t.Errorf("after a proxy's death: %v, want %v", got, want)
	}
}

// slowHeartbeats takes 100 ms to show a write to the nodes, or rejects it.
type slowHeartbeats struct {
	kvstore.Store
	full   atomic.Bool
	writes atomic.Int64
	seen   atomic.Int64 // Unix nanoseconds
}

func (s *slowHeartbeats) Status() kvstore.Status { return kvstore.Status{Connected: true} }

func (s *slowHeartbeats) Put(context.Context, string, []byte, ...kvstore.PutOption) error {
	s.writes.Add(1)
	if s.full.Load() {
		return kvstore.ErrUnavailable
	}
	time.Sleep(100 * time.Millisecond)
	s.seen.Store(time.Now().UnixNano())
	return nil
}

func TestOneNodeWritesEachHeartbeat(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		store := new(slowHeartbeats)
		store.seen.Store(time.Now().UnixNano())
		age := func() time.Duration { return time.Since(time.Unix(0, store.seen.Load())) }
		var nodes sync.WaitGroup
		defer nodes.Wait()
		var stop []context.CancelFunc
		for rank := range 500 {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			stop = append(stop, cancel)
			nodes.Go(func() { _ = BeatInTurn(ctx, store, "node", time.Now, age, func() int { return rank }) })
		}
		writesIn := func(d time.Duration) int64 {
			before := store.writes.Load()
			time.Sleep(d)
			return store.writes.Load() - before
		}
		if got := writesIn(time.Minute); got < 9 || got > 12 {
			t.Errorf("%d heartbeats in a minute, want one every 5 to 6 s", got)
		}
		stop[0]()
		if got := writesIn(time.Minute); got < 6 || got > 12 {
			t.Errorf("%d heartbeats in a minute without the first node", got)
		}
		store.full.Store(true)
		writesIn(time.Minute)
		if got := writesIn(time.Minute); got > 600 {
			t.Errorf("%d attempts in a minute while writes fail", got)
		}
	})
}
