package ui

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
)

// fetchTimeout allows for setting up a pod exec session on a busy API server.
const fetchTimeout = 15 * time.Second

// cache shares the agents' responses among browser tabs. Fetches run in the
// background, at most one for each key, so a slow agent never blocks a page.
type cache struct {
	ctx        context.Context
	cancel     context.CancelFunc
	fetches    sync.WaitGroup
	maxRunning int

	mu      sync.Mutex
	entries *simplelru.LRU[string, *entry]
	running int
}

type entry struct {
	value any
	err   error
	// at is the time of value. began is the start of the latest fetch.
	at, began time.Time
	// done is closed when the running fetch ends, and nil if there is none.
	done chan struct{}
}

// result is the latest value, which is kept if a later fetch fails.
type result[T any] struct {
	value T
	at    time.Time // zero if no fetch has succeeded
	err   error     // of the latest fetch
	// pending is for how long a fetch has been running.
	pending time.Duration
}

func (r result[T]) loaded() bool { return !r.at.IsZero() }

// freshness says when a value is fetched again, and for how long after the start
// of that fetch a caller waits for it.
type freshness struct{ maxAge, wait time.Duration }

func newCache(maxEntries, maxRunning int) *cache {
	entries, _ := simplelru.NewLRU[string, *entry](max(maxEntries, 1), nil) // Only a size below 1 is an error.
	c := &cache{maxRunning: maxRunning, entries: entries}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	return c
}

func (c *cache) close() {
	c.mu.Lock()
	c.cancel()
	c.mu.Unlock()
	c.fetches.Wait()
}

func load[T any](ctx context.Context, c *cache, key string, f freshness, fetch func(context.Context) (T, error)) result[T] {
	c.mu.Lock()
	defer c.mu.Unlock()
	e := c.entry(key)
	if e.done == nil && time.Since(e.began) >= f.maxAge && c.running < c.maxRunning && c.ctx.Err() == nil {
		c.start(e, func(ctx context.Context) (any, error) { return fetch(ctx) })
	}
	if done, wait := e.done, f.wait-time.Since(e.began); done != nil && wait > 0 {
		c.mu.Unlock()
		select {
		case <-done:
		case <-time.After(wait):
		case <-ctx.Done():
		}
		c.mu.Lock()
	}
	r := result[T]{at: e.at, err: e.err}
	r.value, _ = e.value.(T)
	if e.done != nil {
		r.pending = time.Since(e.began)
	}
	return r
}

// entry makes room for a new key by evicting the least recently used one.
func (c *cache) entry(key string) *entry {
	e, ok := c.entries.Get(key)
	if !ok {
		e = &entry{}
		c.entries.Add(key, e)
	}
	return e
}

func (c *cache) start(e *entry, fetch func(context.Context) (any, error)) {
	e.began = time.Now()
	e.done = make(chan struct{})
	c.running++
	c.fetches.Go(func() {
		ctx, cancel := context.WithTimeout(c.ctx, fetchTimeout)
		defer cancel()
		value, err := fetch(ctx)
		if err != nil && ctx.Err() != nil {
			err = noResponse(fetchTimeout)
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		e.err = err
		if err == nil {
			e.value = value
			e.at = time.Now()
		}
		close(e.done)
		e.done = nil
		c.running--
	})
}

// noResponse is the error for a timeout.
type noResponse time.Duration

func (d noResponse) Error() string {
	return "no response for " + time.Duration(d).Round(time.Second).String()
}

// each calls f concurrently for all inputs.
func each[In, Out any](inputs []In, f func(In) Out) []Out {
	outputs := make([]Out, len(inputs))
	var all sync.WaitGroup
	for i, in := range inputs {
		all.Go(func() { outputs[i] = f(in) })
	}
	all.Wait()
	return outputs
}
