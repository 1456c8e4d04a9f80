package flow

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

// transcript describes items: a record by its destination port, and notices in words.
type transcript []string

func (tr *transcript) add(item Item) error {
	switch {
	case item.Record != nil:
		*tr = append(*tr, fmt.Sprint(item.Record.Destination.Port))
	case item.Lost != nil:
		*tr = append(*tr, fmt.Sprintf("%s-lost-%d", item.Lost.Where, item.Lost.Count))
	default:
		*tr = append(*tr, item.Nodes[0].Node+":"+item.Nodes[0].Error)
	}
	return nil
}

func (tr *transcript) expect(t *testing.T, want string) {
	t.Helper()
	if got := strings.Join(*tr, " "); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func numbered(n uint16, when time.Time) *Record {
	return &Record{Time: when, Kind: KindConnection, Destination: End{Port: n}}
}

func addNow(s *Store, numbers ...uint16) {
	for _, n := range numbers {
		s.Add(numbered(n, time.Now()))
	}
}

func TestStoreReplays(t *testing.T) {
	s := NewStore(StoreConfig{Node: "east/n1", Capacity: 5})
	for _, n := range []uint16{1, 2, 3, 6, 4, 5, 7} { // The proxies' batches are late.
		s.Add(numbered(n, at(float64(n))))
	}
	odd := []Filter{{Destination: EndFilter{Ports: []uint16{1, 3, 5, 7}}}}
	for want, q := range map[string]Query{
		"3 4 5 6 7": {Last: 1<<64 - 1},
		"6 7":       {Last: 2},
		"3 4":       {First: 2},
		"5 7":       {Last: 2, Include: odd},
		"4 6":       {Exclude: odd},
		"5 6":       {Since: at(5), First: 2},
		"4 5":       {Until: at(5), Last: 2},
	} {
		var got transcript
		if err := s.Observe(t.Context(), q, got.add); err != nil {
			t.Fatal(err)
		}
		got.expect(t, want)
	}
	if state := s.State(); state.Buffered != 5 || state.Seen != 7 || state.Capacity != 5 || state.Node != "east/n1" {
		t.Errorf("state: %+v", state)
	}
	stop := errors.New("stop")
	if err := s.Observe(t.Context(), Query{Follow: true, Last: 1}, func(Item) error { return stop }); err != stop {
		t.Errorf("a failing reader got %v", err)
	}
}

func TestSlowReaderDelaysNobody(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := NewStore(StoreConfig{Capacity: 4})
		addNow(s, 1, 2)
		ctx, cancel := context.WithCancel(t.Context())
		var fast, slow transcript
		resume := make(chan struct{})
		go s.Observe(ctx, Query{Follow: true}, fast.add)
		go s.Observe(ctx, Query{Follow: true, Last: 1}, func(item Item) error {
			<-resume
			return slow.add(item)
		})
		for n := uint16(3); n <= 9; n++ {
			synctest.Wait()
			addNow(s, n)
		}
		synctest.Wait()
		s.Lose(InKernel, 20)
		close(resume)
		synctest.Wait()
		cancel()
		fast.expect(t, "3 4 5 6 7 8 9 kernel-lost-20")
		slow.expect(t, "2 reader-lost-3 kernel-lost-20 6 7 8 9")
		if lost := s.Losses(InReader); lost != 3 || s.State().Lost != 20 {
			t.Errorf("readers lost %d, state %+v", lost, s.State())
		}
	})
}

func TestRecordsOverwrittenDuringReplayAreReported(t *testing.T) {
	s := NewStore(StoreConfig{Capacity: 4})
	addNow(s, 1, 2, 3, 4)
	var got transcript
	s.Observe(t.Context(), Query{}, func(item Item) error {
		if len(got) == 0 {
			addNow(s, 5, 6, 7)
		}
		return got.add(item)
	})
	got.expect(t, "1 reader-lost-2 4")
}

func TestPastLossesAreReportedForTheirTime(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := NewStore(StoreConfig{Capacity: 8})
		addNow(s, 1)
		time.Sleep(time.Second)
		s.Lose(InProxy, 5)
		lostAt := time.Now()
		time.Sleep(time.Minute)
		addNow(s, 2)
		var all, latest transcript
		s.Observe(t.Context(), Query{}, all.add)
		s.Observe(t.Context(), Query{Last: 1}, latest.add)
		all.expect(t, "proxy-lost-5 1 2")
		latest.expect(t, "2")
		var filtered transcript
		s.Observe(t.Context(), Query{Include: []Filter{{Destination: EndFilter{Ports: []uint16{2}}}}}, filtered.add)
		filtered.expect(t, "proxy-lost-5 2")
		if complete := s.State().Complete; !complete.Equal(lostAt) {
			t.Errorf("complete since %v, want %v", complete, lostAt)
		}
		s.SetBehind(true)
		if !s.State().Complete.Equal(time.Now()) {
			t.Error("a store that is behind claims to be complete")
		}
	})
}

func TestFollowEndsAtUntil(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := NewStore(StoreConfig{Capacity: 8})
		time.AfterFunc(time.Second, func() { addNow(s, 1) })
		time.AfterFunc(2500*time.Millisecond, func() { addNow(s, 2) })
		var got transcript
		if err := s.Observe(t.Context(), Query{Follow: true, Until: time.Now().Add(2 * time.Second)}, got.add); err != nil {
			t.Error(err)
		}
		got.expect(t, "1")
	})
}

func TestSlowReaderGetsEverythingBeforeUntil(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s := NewStore(StoreConfig{Capacity: 4096})
		time.AfterFunc(time.Second, func() { addNow(s, make([]uint16, 4000)...) })
		got := 0
		s.Observe(t.Context(), Query{Follow: true, Until: time.Now().Add(2 * time.Second)}, func(Item) error {
			time.Sleep(time.Second)
			got++
			return nil
		})
		if got != 4000 {
			t.Errorf("got %d of 4000 records", got)
		}
	})
}

func TestFiltersCannotProbeWhatAViewHides(t *testing.T) {
	s := NewStore(StoreConfig{Capacity: 8})
	s.Add(samples()...)
	view := func(r *Record) *Record {
		if r.Request == nil {
			return nil
		}
		redacted := *r
		redacted.Request = &Request{Status: r.Request.Status}
		return &redacted
	}
	var all, probed transcript
	s.ObserveView(t.Context(), Query{}, view, all.add)
	s.ObserveView(t.Context(), Query{Include: []Filter{{Paths: []string{"cart"}}}}, view, probed.add)
	all.expect(t, "8080 8080")
	probed.expect(t, "")
}
