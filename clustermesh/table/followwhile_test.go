package table

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cilium/statedb"

	"causeway/internal/dev/testenv/bubble"
	"causeway/lb"
)

func TestWhile(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		tables := newTestTables(t)
		events := make(chan string, 100)
		var needed, writeInStep atomic.Bool
		follow := NewFollow(tables, While(tables.Services, needed.Load,
			func(s lb.Service) { events <- s.Name.Name }, func() { events <- "missed" }))
		start(t, follow, func(statedb.ReadTxn) (time.Time, error) {
			events <- "step"
			if writeInStep.Swap(false) {
				insert(t, tables, tables.Services, named("concurrent"))
			}
			return time.Time{}, nil
		})
		expect := func(want ...string) {
			t.Helper()
			var got []string
			for synctest.Wait(); len(events) > 0; {
				got = append(got, <-events)
			}
			if !slices.Equal(got, want) {
				t.Fatalf("got %q, want %q", got, want)
			}
		}
		need := func(now bool) { needed.Store(now); follow.Again() }

		expect("step")
		insert(t, tables, tables.Services, named("ignored"))
		expect()
		need(true)
		expect("step", "step")
		insert(t, tables, tables.Services, named("seen"))
		expect("seen", "step")
		need(false)
		expect("step")
		if len(tables.Services.RWTable.(*packedTable[lb.Service]).readers.positions) > 0 {
			t.Error("the table still keeps deleted rows for the input")
		}
		writeInStep.Store(true)
		need(true)
		expect("step", "missed", "step")
	})
}
