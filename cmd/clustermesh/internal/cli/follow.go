package cli

import (
	"context"
	"iter"
	"time"
)

// follow calls got with everything that a stream yields until it ends, and waiting, with the time since the beginning, when nothing has come for
// a while. The stream has ended when it returns.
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
	timer := time.NewTimer(silence)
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
			timer.Reset(silence)
		case <-timer.C:
			waiting(time.Since(began))
			timer.Reset(silenceAgain)
		}
	}
}

// How long a stream may be silent before a person is told what is being waited for, and how long again after that.
const (
	silence      = time.Second
	silenceAgain = 5 * time.Second
)
