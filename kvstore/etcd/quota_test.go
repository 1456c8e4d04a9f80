package etcd

import (
	"bytes"
	"context"
	"fmt"
	"testing"

	"causeway/internal/dev/testenv"
	"causeway/kvstore"
	"causeway/kvstore/internal/txn"
	"causeway/kvstore/quota"
)

// testQuota fills a store beyond a watch's quota.
func testQuota(t *testing.T, h *harness) {
	s := h.open(t)
	limited := h.limited(t, quota.Quota{Entries: 3})
	ctx := t.Context()
	for i := range 5 {
		must(t, s.Put(ctx, fmt.Sprintf("p/%d", i), []byte("x")))
	}
	w := follow(t, limited, "p/")
	w.want("listed: put p/0=x, put p/1=x, put p/2=x")
	wantExcess(t, limited, 2)
	must(t, s.Put(ctx, "p/4", []byte("y")))
	must(t, s.Put(ctx, "p/5", []byte("y")))
	must(t, s.Put(ctx, "p/1", []byte("y")))
	w.want("put p/1=y") // admitted keys still get updates
	wantExcess(t, limited, 3)
	must(t, s.Delete(ctx, "p/5"))
	must(t, s.Delete(ctx, "p/0"))
	w.want("delete p/0")
	w.want("listed: put p/3=x") // there is room for one
	wantExcess(t, limited, 1)
	must(t, s.Delete(ctx, "p/1"))
	must(t, s.Delete(ctx, "p/4"))
	w.want("delete p/1")
	must(t, s.Put(ctx, "p/6", []byte("z")))
	w.want("put p/6=z")
	wantExcess(t, limited, 0)
	// A watch without a quota is unaffected.
	follow(t, s, "p/").want("listed: put p/2=x, put p/3=x, put p/6=z")
}

func wantExcess(t *testing.T, s kvstore.Store, want int) {
	t.Helper()
	testenv.Eventually(t, fmt.Sprintf("%d keys are left out", want), func() bool { return s.Status().Excess == want })
}

// testQuotaBytes has values grow and shrink.
func testQuotaBytes(t *testing.T, h *harness) {
	s := h.open(t)
	limited := h.limited(t, quota.Quota{Bytes: 30})
	ctx := t.Context()
	value := func(n int) []byte { return bytes.Repeat([]byte("x"), n) }
	must(t, s.Put(ctx, "p/a", value(7)))
	must(t, s.Put(ctx, "p/b", value(7)))
	w := follow(t, limited, "p/")
	w.want("listed: put p/a=xxxxxxx, put p/b=xxxxxxx")
	must(t, s.Put(ctx, "p/c", value(8))) // 31 bytes
	must(t, s.Put(ctx, "p/b", value(1)))
	w.want("put p/b=x")
	w.want("listed: put p/c=xxxxxxxx")
	wantExcess(t, limited, 0)
	must(t, s.Put(ctx, "p/a", value(13)))
	w.want("delete p/a") // it no longer fits
	wantExcess(t, limited, 1)
	must(t, s.Put(ctx, "p/a", value(2)))
	w.want("put p/a=xx")
	wantExcess(t, limited, 0)
}

// testQuotaCompacted changes many keys while a watch at its quota is disconnected.
func testQuotaCompacted(t *testing.T, h *harness) {
	s := h.open(t)
	limited := h.limited(t, quota.Quota{Entries: 2})
	ctx := t.Context()
	for _, key := range []string{"p/a", "p/b", "p/c"} {
		must(t, s.Put(ctx, key, []byte("x")))
	}
	w := follow(t, limited, "p/")
	w.want("listed: put p/a=x, put p/b=x")
	h.cut(t, func(s kvstore.Store) {
		must(t, s.Delete(ctx, "p/b"))
		must(t, s.Put(ctx, "p/0", []byte("x")))
		must(t, s.Put(ctx, "p/d", []byte("x")))
	})
	// The remaining key keeps its place. The next listing fills the released one.
	state := map[string]string{"p/a": "x", "p/b": "x"}
	for len(state) != 2 || state["p/0"] == "" || state["p/a"] == "" {
		for _, ev := range w.next().Events {
			applyTo(state, ev)
		}
		if len(state) > 2 {
			t.Fatalf("the watch holds %v", state)
		}
	}
	wantExcess(t, limited, 2)
}

// TestQuotaOfALargeStore checks the cost of watching a store far larger than
// the quota.
func TestQuotaOfALargeStore(t *testing.T) {
	t.Parallel()
	p := startProcess(t)
	s := p.dial(t, nil)
	ctx := t.Context()
	const n, per = 6000, 100
	for i := 0; i < n; i += per {
		var ops []kvstore.Op
		for j := range per {
			ops = append(ops, txn.PutOp(fmt.Sprintf("p/%05d", i+j), []byte("x"), nil))
		}
		must(t, s.Txn(ctx, nil, ops))
	}
	limited := p.dial(t, func(c *Config) { c.Quota = quota.Quota{Entries: 1500} })
	w := follow(t, limited, "p/")
	if b := w.next(); len(b.Events) != 1500 || !b.Listed {
		t.Fatalf("%d events", len(b.Events))
	}
	wantExcess(t, limited, n-1500)
}

// The values do not fit into one response. The test is not parallel, because it
// transfers 200 MB.
func TestLargeValuesAreListedInSmallPages(t *testing.T) {
	testenv.Release(t, testenv.Large)
	p := startProcess(t)
	s := p.dial(t, nil)
	const n = 40
	value := bytes.Repeat([]byte("x"), 1<<20)
	for i := range n {
		put(t, s, fmt.Sprintf("p/%02d", i), value)
	}
	if got := listKeys(t, s, "p/"); len(got) != n || got[0] != "p/00" || got[n-1] != "p/39" {
		t.Fatalf("listed %v", got)
	}
	limited := p.dial(t, func(c *Config) { c.Quota = quota.Quota{Bytes: 10 << 20} })
	if b := follow(t, limited, "p/").next(); len(b.Events) != 9 {
		t.Errorf("%d events", len(b.Events))
	}
	wantExcess(t, limited, n-9)

	// A watch that has missed more than fits into one message catches up.
	link := startLink(t, p.config.ListenClient)
	behind := p.dial(t, func(c *Config) { c.Endpoints = []string{link.address} })
	w := follow(t, behind, "p/")
	if b := w.next(); len(b.Events) != n {
		t.Fatalf("%d events", len(b.Events))
	}
	link.cut()
	for i := range n {
		put(t, s, fmt.Sprintf("p/%02d", i), value[1:])
	}
	link.heal()
	for missing := n; missing > 0; {
		b := w.next()
		for _, ev := range b.Events {
			if len(ev.Value) != len(value)-1 {
				t.Fatalf("%s has %d bytes", ev.Key, len(ev.Value))
			}
		}
		missing -= len(b.Events)
	}
}

// Events that the reader has not taken stay on the server.
func TestSlowReaderHoldsBackTheServer(t *testing.T) {
	t.Parallel()
	p := startProcess(t)
	s := p.dial(t, nil)
	slow := p.dial(t, nil)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	out := slow.Watch(ctx, "p/")
	<-out
	value := bytes.Repeat([]byte("x"), 1<<20)
	for i := range 20 {
		put(t, s, "p/a", append(value, byte(i)))
	}
	for last := byte(0); last != 19; {
		b, open := <-out
		if !open {
			t.Fatal("the watch has ended")
		}
		for _, ev := range b.Events {
			last = ev.Value[len(value)]
		}
	}
}
