package cli

import (
	"context"
	"iter"
	"time"
)

// Follow calls got for each item of a stream. While the stream is idle, it calls
// waiting with the total elapsed time. The stream is closed before Follow
// returns.
func Follow[T any](ctx context.Context, open func(context.Context) iter.Seq2[T, error], got func(T) error, waiting func(time.Duration)) error {
	type item struct {
		v   T
		err error
	}
	ctx, cancel := context.WithCancel(ctx)
	items := make(chan item)
	go func() {
		defer close(items)
		for v, err := range open(ctx) {
			select {
			case items <- item{v, err}:
			case <-ctx.Done():
				return
			}
		}
	}()
	defer func() {
		cancel()
		for range items {
		}
	}()
	began := time.Now()
	timer := time.NewTimer(idleDelay)
	defer timer.Stop()
	for {
		select {
		case it, ok := <-items:
			if !ok {
				return ctx.Err()
			}
			if it.err != nil {
				return it.err
			}
			if err := got(it.v); err != nil {
				return err
			}
			timer.Reset(idleDelay)
		case <-timer.C:
			waiting(time.Since(began))
			timer.Reset(idleRepeat)
		}
	}
}

// The idle time before the first progress message, and between later ones.
const (
	idleDelay  = time.Second
	idleRepeat = 5 * time.Second
)
