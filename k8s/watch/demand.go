package watch

import (
	"context"
	"sync"
	"time"

	"causeway/internal/wait"
)

// demandLinger is how long a watch outlives its last use, so that replacing a
// policy or trying several does not list all Nodes each time.
const demandLinger = time.Minute

// demand runs a watch only while it is needed.
type demand struct {
	linger  time.Duration
	changed chan struct{}

	mu      sync.Mutex
	held    bool
	until   time.Time
	running bool
}

func newDemand(linger time.Duration) *demand {
	return &demand{linger: linger, changed: make(chan struct{}, 1)}
}

// hold keeps the watch running until it is called with false.
func (d *demand) hold(held bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.held != held {
		d.held = held
		d.extend()
	}
}

// touch keeps the watch running for a while, and reports whether it has started.
func (d *demand) touch() (running bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.extend()
	return d.running
}

func (d *demand) extend() {
	d.until = time.Now().Add(d.linger)
	wait.Notify(d.changed)
}

// await returns true once the need for the watch is as given, and false if ctx
// ends first.
func (d *demand) await(ctx context.Context, needed bool) bool {
	for {
		d.mu.Lock()
		left := time.Until(d.until)
		reached := (d.held || left > 0) == needed
		if reached {
			d.running = needed
		}
		d.mu.Unlock()
		if reached {
			return ctx.Err() == nil
		}
		var expired <-chan time.Time
		if left > 0 {
			expired = time.After(left)
		}
		select {
		case <-d.changed:
		case <-expired:
		case <-ctx.Done():
			return false
		}
	}
}

// serve waits for a need, and runs watch until that is over. It returns false if
// ctx has ended.
func (d *demand) serve(ctx context.Context, watch func(context.Context)) bool {
	if !d.await(ctx, true) {
		return false
	}
	watching, stop := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	watcher.Go(func() { watch(watching) })
	defer watcher.Wait()
	defer stop()
	return d.await(ctx, false)
}
