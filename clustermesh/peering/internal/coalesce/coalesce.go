// Package coalesce merges identical requests. Unlike with singleflight, a caller never gets
// the result of a run that began before its request.
package coalesce

import (
	"context"
	"sync"
	"time"

	"causeway/internal/wait"
)

// minRunInterval is the minimum interval between the starts of two runs of one
// request, because every node notices the same change.
const minRunInterval = 500 * time.Millisecond

// Group merges the requests that have the same key. Its zero value is ready for use.
type Group struct{ byKey sync.Map }

type coalescedRun struct {
	turn  chan struct{} // lock of capacity 1, held during a run
	began time.Time
	err   error
}

// Do returns the result of a run of do that began after the call.
func (g *Group) Do(ctx context.Context, key string, timeout time.Duration, do func(context.Context) error) error {
	requested := time.Now()
	stored, _ := g.byKey.LoadOrStore(key, &coalescedRun{turn: make(chan struct{}, 1)})
	last := stored.(*coalescedRun)
	select {
	case last.turn <- struct{}{}:
		defer func() { <-last.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if last.began.After(requested) {
		return last.err
	}
	if !wait.Sleep(ctx, minRunInterval-time.Since(last.began)) {
		return ctx.Err()
	}
	// A caller that hangs up must not fail the others.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	last.began = time.Now()
	last.err = do(ctx)
	return last.err
}
