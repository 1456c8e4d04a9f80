package fanout

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// Dashboards poll, so callers share a result while it is being made, and then
// for a time that grows with its cost: 2 s with 500 nodes, next to none with 3.
const (
	reusePerSource = 4 * time.Millisecond
	maxReuse       = 2 * time.Second
)

// One dashboard makes every node of the cluster work. A node for which that takes longer than
// cheapWork repeats its answer, so that it spends about a tenth of its time on it.
const (
	cheapWork    = 50 * time.Millisecond
	reusePerWork = 10
	maxWorkReuse = 5 * time.Second
)

// reuseOfQuery returns how long the result of asking some nodes or peers is shared.
func reuseOfQuery(sources int) time.Duration {
	reuse := min(time.Duration(sources)*reusePerSource, maxReuse)
	if reuse < maxReuse/20 {
		return 0
	}
	return reuse
}

// reuseOfWork returns how long a result that took this node some time is shared.
func reuseOfWork(took time.Duration) time.Duration {
	if took < cheapWork {
		return 0
	}
	return min(reusePerWork*took, maxWorkReuse)
}

// shared holds recent results that are costly to make. The zero value is empty.
type shared[K comparable, V any] struct {
	mu     sync.Mutex
	recent map[K]*result[V]
}

// A producer makes a result, and says for how long it may be reused.
type producer[V any] func(context.Context) (value V, reuse time.Duration, err error)

type result[V any] struct {
	value V
	err   error
	ready chan struct{}
}

// get returns a recent result, which the caller must not change, or that of produce. produce
// outlives a caller that gives up.
func (s *shared[K, V]) get(ctx context.Context, key K, produce producer[V]) (none V, err error) {
	s.mu.Lock()
	r := s.recent[key]
	if r == nil {
		if s.recent == nil {
			s.recent = map[K]*result[V]{}
		}
		r = &result[V]{ready: make(chan struct{})}
		s.recent[key] = r
		go s.complete(context.WithoutCancel(ctx), key, r, produce)
	}
	s.mu.Unlock()

	select {
	case <-r.ready:
		return r.value, r.err
	case <-ctx.Done():
		return none, ctx.Err()
	}
}

func (s *shared[K, V]) complete(ctx context.Context, key K, r *result[V], produce producer[V]) {
	defer close(r.ready)
	var reuse time.Duration
	r.value, reuse, r.err = produce.recovering(ctx)

	forget := func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.recent, key)
	}
	if reuse == 0 {
		forget()
	} else {
		time.AfterFunc(reuse, forget)
	}
}

// recovering turns a panic into an error, as net/http does for the same code. Otherwise one
// poll that meets a bug in a check would end all agents of the cluster at once.
func (produce producer[V]) recovering(ctx context.Context) (value V, reuse time.Duration, err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("the request failed: %v", p)
		}
	}()
	return produce(ctx)
}
