package flow

import (
	"context"
	"errors"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

// finite returns a stream of records whose numbers are their times, and then err.
func finite(node string, err error, numbers ...uint16) Stream {
	return Stream{node, func(_ context.Context, yield func(Item) error) error {
		for _, n := range numbers {
			if err := yield(Item{Record: numbered(n, at(float64(n)))}); err != nil {
				return err
			}
		}
		return err
	}}
}

func TestMerge(t *testing.T) {
	streams := []Stream{finite("a/1", nil, 1, 4, 5), finite("b/", errors.New("timeout")), finite("a/2", nil, 2, 3, 6), finite("a/3", nil)}
	for want, q := range map[string]Query{
		"b/:timeout 1 2 3 4 5 6": {Last: 1<<64 - 1},
		"b/:timeout 1 2":         {First: 2},
		"b/:timeout 4 5 6":       {Last: 3},
	} {
		var got transcript
		if err := Merge(t.Context(), q, streams, nil, got.add); err != nil {
			t.Fatal(err)
		}
		got.expect(t, want)
	}
}

func TestMergeStopsItsStreams(t *testing.T) {
	for _, follow := range []bool{false, true} {
		// The bubble fails if a goroutine is left.
		bubble.Test(t, func(t *testing.T) {
			stop := errors.New("stop")
			streams := []Stream{finite("a/1", nil, make([]uint16, 3*maxPending)...), finite("a/2", nil, make([]uint16, 100)...)}
			if err := Merge(t.Context(), Query{Follow: follow}, streams, nil, func(Item) error { return stop }); err != stop {
				t.Errorf("follow %t: %v", follow, err)
			}
		})
	}
}

func streamOf(s *Store, q Query) Stream {
	return Stream{s.cfg.Node, func(ctx context.Context, yield func(Item) error) error { return s.Observe(ctx, q, yield) }}
}

func TestMergeFollows(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		a := NewStore(StoreConfig{Capacity: 8})
		b := NewStore(StoreConfig{Capacity: 8})
		late := NewStore(StoreConfig{Capacity: 8})
		for n, s := range []*Store{a, b, a, b, a} {
			addNow(s, uint16(n+1))
			time.Sleep(time.Millisecond)
		}
		q := Query{Follow: true, Last: 3, Until: time.Now().Add(time.Minute)}
		var got transcript
		joining := make(chan Stream)
		done := make(chan error)
		go func() { done <- Merge(t.Context(), q, []Stream{streamOf(a, q), streamOf(b, q)}, joining, got.add) }()
		time.Sleep(2 * time.Second)

		// An earlier record that arrives a little later is put first.
		addNow(a, 7)
		time.Sleep(100 * time.Millisecond)
		b.Add(numbered(6, time.Now().Add(-time.Second)))
		time.Sleep(time.Second)

		// A record from a wrong clock does not hold back the others for long.
		a.Add(numbered(8, time.Now().Add(30*time.Second)))
		time.Sleep(time.Second)
		joining <- streamOf(late, q)
		joining <- finite("b/1", errors.New("gone"))
		addNow(late, 9)
		if err := <-done; err != nil {
			t.Error(err)
		}
		got.expect(t, "3 4 5 6 7 8 b/1:gone 9")
	})
}
