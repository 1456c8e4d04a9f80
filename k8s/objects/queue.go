package objects

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"golang.org/x/time/rate"
	"k8s.io/client-go/util/workqueue"

	"causeway/lb/routing"
)

// Bounds of the backoff for a write that fails.
const (
	firstRetry = 200 * time.Millisecond
	maxRetry   = 30 * time.Second
)

// write is one request. It returns an error if it should be retried.
type write func(context.Context) error

// queue runs the latest write for each object, at a limited rate.
type queue struct {
	limit   *rate.Limiter
	workers int
	log     *slog.Logger
	keys    workqueue.TypedRateLimitingInterface[routing.ID]

	mu      sync.Mutex
	pending map[routing.ID]write
}

// newQueue returns a queue whose run method must be called.
func newQueue(perSecond rate.Limit, burst, workers int, log *slog.Logger) *queue {
	return &queue{
		limit: rate.NewLimiter(perSecond, burst), workers: workers, log: log, pending: map[routing.ID]write{},
		keys: workqueue.NewTypedRateLimitingQueue(
			workqueue.NewTypedItemExponentialFailureRateLimiter[routing.ID](firstRetry, maxRetry)),
	}
}

// put replaces the object's pending write. It does not block.
func (q *queue) put(id routing.ID, w write) {
	q.mu.Lock()
	q.pending[id] = w
	q.mu.Unlock()
	q.keys.Add(id)
}

// cancel drops the object's pending write, if it has one.
func (q *queue) cancel(id routing.ID) {
	q.mu.Lock()
	defer q.mu.Unlock()
	delete(q.pending, id)
}

func (q *queue) len() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.pending)
}

// run writes until ctx ends. Each write first waits for barrier, and is dropped
// if that fails.
func (q *queue) run(ctx context.Context, barrier func(context.Context) error) {
	var workers sync.WaitGroup
	for range q.workers {
		workers.Go(func() {
			for {
				id, closed := q.keys.Get()
				if closed || q.limit.Wait(ctx) != nil {
					return
				}
				q.process(ctx, id, barrier)
				q.keys.Done(id)
			}
		})
	}
	<-ctx.Done()
	q.keys.ShutDown()
	workers.Wait()
}

func (q *queue) process(ctx context.Context, id routing.ID, barrier func(context.Context) error) {
	q.mu.Lock()
	w := q.pending[id]
	delete(q.pending, id)
	q.mu.Unlock()
	var err error
	if w != nil && barrier(ctx) == nil {
		err = w(ctx)
	}
	if err == nil || ctx.Err() != nil {
		q.keys.Forget(id)
		return
	}
	if q.keys.NumRequeues(id) == 0 {
		q.log.Warn("a write to the API server failed; retrying", "object", id.String(), "error", err)
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.pending[id] == nil {
		q.pending[id] = w
		q.keys.AddRateLimited(id)
	}
}
