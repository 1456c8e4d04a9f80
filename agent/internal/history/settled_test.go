package history

import (
	"slices"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
	"causeway/observe/api"
)

func TestSettledIsDampedLikeTheEvents(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		b := newBed(t, nil)
		a := b.start("node0")
		want := func(when string, kind api.EventKind, to ...string) {
			t.Helper()
			time.Sleep(2 * settleTime)
			e, known := a.Settled(lb.Name{Namespace: "default", Name: "shop"})
			if !known || e.Kind != kind || !slices.Equal(e.To, to) {
				t.Fatalf("%s: got %+v (known: %t), want %s to %v", when, e, known, kind, to)
			}
		}
		want("before it has had backends", api.EventServiceDown)

		b.setReady("east", true)
		b.setReady("west", true)
		want("with backends", api.EventMoved, "east", "west")

		b.setReachable("west", false)
		time.Sleep(settleTime / 2)
		if e, known := a.Settled(lb.Name{Namespace: "default", Name: "shop"}); known {
			t.Errorf("a change counts before it has settled: %+v", e)
		}
		want("without west", api.EventFailover, "east")

		for i := range 2 * flapBurst {
			b.setReachable("west", i%2 == 0)
			time.Sleep(time.Second)
		}
		want("while west comes and goes", api.EventFlapping)

		b.declare("east", func(s *lb.Service) { s.Global = false })
		want("when it is not global", "")
	})
}

func TestSettledWithoutNewsFromTheProxy(t *testing.T) {
	inOutage(t, func(_ *bed, a *agent, p *fakeProxy) {
		want := func(when string, kind api.EventKind, byProxy bool) {
			a.t.Helper()
			e, known := a.Settled(lb.Name{Namespace: "default", Name: "shop"})
			if !known || e.Kind != kind || e.ByProxy != byProxy {
				a.t.Fatalf("%s: got %+v (known: %t), want %s", when, e, known, kind)
			}
		}
		want("while requests fail", api.EventServiceDown, true)

		p.set(func(w *proxyWorld) { w.silent = true })
		time.Sleep(2 * maxAge)
		want("with a silent proxy", api.EventUnknown, true)

		time.Sleep(doubtTime)
		want("much later", api.EventMoved, false)
	})
}
