package flow

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

// dialed returns a connection to web/shop's backend in a cluster.
func dialed(cluster string) *Record {
	r := traffic(Record{Kind: KindConnection, Direction: Egress, Event: Opened, Service: shopService})
	r.Destination.Who = &Who{Cluster: cluster, Namespace: "web", Workload: "shop"}
	return r
}

// describeSeries lists each point as AGE:ATTEMPTS/FAILURES.
func describeSeries(g Graph) string {
	var words []string
	for _, s := range g.Series {
		words = append(words, s.From+">"+s.To)
		for _, p := range s.Points {
			words = append(words, fmt.Sprintf("%v:%d/%d", time.Since(time.Unix(p.Start, 0)), p.Attempts(), p.Failures))
		}
	}
	return strings.Join(words, " ")
}

func shopGraph(t *testing.T, s *Store) Graph {
	t.Helper()
	g, err := s.ServiceGraph(t.Context(), Node, "web/shop")
	if err != nil {
		t.Fatal(err)
	}
	return g
}

func TestSeriesShowAFailoverAfterwards(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := NewStore(StoreConfig{Node: "east/a", Capacity: 1})
		b := NewStore(StoreConfig{Node: "east/b", Capacity: 1})
		a.Add(dialed("west"), traffic(Record{Kind: KindConnection, Event: Opened}))
		b.Add(dialed("west"))

		time.Sleep(time.Minute)
		rejected := dialed("east")
		rejected.Kind = KindDrop
		rejected.Verdict = Dropped
		rejected.Reason = "service has no backend"
		rejected.Destination.WorkloadKind = ServiceKind
		a.Add(rejected, dialed("north"))

		time.Sleep(5 * time.Minute)
		g := MergeGraphs(shopGraph(t, a), shopGraph(t, b))
		if got, want := describeSeries(g), "east> 5m0s:1/1 east>north 5m0s:1/0 east>west 6m0s:2/0"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if len(g.Restarted) != 2 {
			t.Errorf("agents that have run for 6 minutes claim the whole window: %v", g.Restarted)
		}

		// This step reuses the place of the first.
		time.Sleep(9*time.Minute + SeriesStep)
		a.Add(dialed("west"))
		g = MergeGraphs(shopGraph(t, a), shopGraph(t, b))
		if got, want := describeSeries(g), "east> 14m15s:1/1 east>north 14m15s:1/0 east>west 0s:1/0"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
		if len(g.Restarted) != 0 {
			t.Errorf("restarted: %v", g.Restarted)
		}
	})
}

func TestSeriesAreBounded(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := NewStore(StoreConfig{Node: "east/a", Capacity: 1})
		for i := range maxServiceRings + 10 {
			s.Add(dialed(fmt.Sprint("c", i)))
		}
		if g := shopGraph(t, s); len(g.Series) != maxServiceRings || g.Omitted == 0 {
			t.Errorf("%d series, omitted %d", len(g.Series), g.Omitted)
		}

		time.Sleep(MaxWindow + time.Minute)
		s.Add(dialed("west"))
		if g := shopGraph(t, s); describeSeries(g) != "east>west 0s:1/0" || g.Omitted != 0 {
			t.Errorf("after the window: %.100s, omitted %d", describeSeries(g), g.Omitted)
		}
	})
}

func BenchmarkAdd(b *testing.B) {
	plain := dialed("west")
	plain.Service = nil
	for name, r := range map[string]*Record{"service": dialed("west"), "pod": plain} {
		b.Run(name, func(b *testing.B) {
			s := NewStore(StoreConfig{Node: "east/a", Capacity: 1})
			b.ReportAllocs()
			for b.Loop() {
				s.Add(r)
			}
		})
	}
}
