package served

import (
	"context"
	"log/slog"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"causeway/internal/dev/testenv/bubble"
	"causeway/kvstore/fake"
)

func TestRecordsFollowTheReports(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		etcd := fake.NewMemory()
		address := netip.MustParseAddr("2001:db8::9")
		one := []netip.Addr{address}
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		start := func() *Reporter {
			r := NewReporter(etcd, slog.New(slog.DiscardHandler))
			go r.Run(ctx)
			return r
		}
		records := Records{}
		batches := etcd.Watch(ctx, Prefix)
		expect := func(when string, lacks bool) {
			t.Helper()
			for synctest.Wait(); ; synctest.Wait() {
				select {
				case batch := <-batches:
					records.Apply(batch)
					continue
				default:
				}
				break
			}
			if records.Lacks(address) != lacks {
				t.Errorf("%s: the records are %v", when, records)
			}
		}
		a := start()
		b := start()
		expect("before any agent has written", false)
		a.Set(Report{})
		expect("before a node serves it", true)
		a.Set(Report{Served: one})
		expect("once one does", false)
		a.Set(Report{Others: one})
		expect("during a takeover", false)
		b.Set(Report{Served: one})
		expect("after it", false)
		if err := etcd.Delete(ctx, keyOf(address)); err != nil {
			t.Fatal(err)
		}
		time.Sleep(resyncInterval)
		expect("after the record was lost", false)
		b.Set(Report{})
		expect("after the Gateway's removal", true)
		b.Set(Report{Served: one})
		expect("after its return", false)
		a.Set(Report{Unserved: one})
		expect("when no node can serve it", true)
	})
}
