package ui

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"causeway/internal/dev/testenv/bubble"
)

func TestCacheSharesAndKeepsValues(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newCache(4, 2)
		defer c.close()
		var fetches atomic.Int64
		get := func(int) result[int64] {
			return load(t.Context(), c, "key", freshness{time.Second, time.Second}, func(context.Context) (int64, error) {
				time.Sleep(100 * time.Millisecond)
				if n := fetches.Add(1); n == 1 {
					return n, nil
				}
				return 0, errors.New("down")
			})
		}
		for _, r := range each(make([]int, 50), get) {
			if r.value != 1 || r.err != nil {
				t.Fatalf("got %+v, want the one shared fetch", r)
			}
		}
		time.Sleep(time.Second)
		if r := get(0); r.value != 1 || r.err == nil {
			t.Errorf("after a failure: got %+v, want the old value and the error", r)
		}
	})
}

func TestCacheBoundsHangingFetches(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := newCache(4, 2)
		defer c.close()
		var fetches atomic.Int64
		began := time.Now()
		for i := range 100 {
			load(t.Context(), c, strconv.Itoa(i), freshness{time.Second, time.Second}, func(ctx context.Context) (int, error) {
				fetches.Add(1)
				<-ctx.Done()
				return 0, ctx.Err()
			})
		}
		if took := time.Since(began); fetches.Load() != 2 || c.entries.Len() != 4 || took != 2*time.Second {
			t.Errorf("got %d fetches and %d entries after %v, want 2 and 4 after 2s", fetches.Load(), c.entries.Len(), took)
		}
	})
}
