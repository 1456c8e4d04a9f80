package fanout

import (
	"context"
	"sync"
	"time"
)

// Dashboards poll, so callers share a result while it is being made, and then
// for a time that grows with its cost: 2 s with 500 nodes, next to none with 3.
const (
	reusePerSource = 4 * time.Millisecond
	maxReuse       = 2 * time.Second
)

// shared holds the recent results of queries to many nodes. The zero value is empty.
type shared[K comparable, V any] struct {
	mu     sync.Mutex
	recent map[K]*result[V]
}

type result[V any] struct {
	value V
	ready chan struct{}
}

// get returns a recent result, which the caller must not change, or that of query. query also
// returns how many sources it has asked. It outlives a caller that gives up.
func (s *shared[K, V]) get(ctx context.Context, key K, query func(context.Context) (V, int)) (none V, err error) {
	s.mu.Lock()
	r := s.recent[key]
	if r == nil {
		if s.recent == nil {
			s.recent = map[K]*result[V]{}
		}
		r = &result[V]{ready: make(chan struct{})}
		s.recent[key] = r
		go s.complete(context.WithoutCancel(ctx), key, r, query)
	}
	s.mu.Unlock()

	select {
	case <-r.ready:
		return r.value, nil
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

func (s *shared[K, V]) complete(ctx context.Context, key K, r *result[V], query func(context.Context) (V, int)) {
	defer close(r.ready)
	value, sources := query(ctx)
	r.value = value

	forget := func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.recent, key)
	}
	if reuse := min(time.Duration(sources)*reusePerSource, maxReuse); reuse < maxReuse/20 {
		forget()
	} else {
		time.AfterFunc(reuse, forget)
	}
}
