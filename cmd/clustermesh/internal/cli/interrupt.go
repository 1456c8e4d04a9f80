package cli

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"time"

	"causeway/cmd/clustermesh/internal/render"
)

// This file lets Ctrl-C stop what cannot be canceled: a read, and a parser.

// interruptGrace is how long those may go on after an interrupt. Ctrl-C also ends the writer of
// a pipe, whose last output still counts, and a function gets to remove its temporary files.
const interruptGrace = 300 * time.Millisecond

// Progress is first shown after progressDelay, and then at progressInterval.
const progressDelay, progressInterval = 2 * time.Second, 5 * time.Second

// Work runs a function that changes nothing, and abandons it if ctx ends. While it takes long,
// stderr shows what it has last passed to progress.
func Work[T any](ctx context.Context, con *Console, work func(progress func(string)) (T, error)) (T, error) {
	var result, zero T
	var err error
	var stage atomic.Pointer[string]
	done := make(chan struct{})
	go func() {
		defer close(done)
		result, err = work(func(text string) { stage.Store(&text) })
	}()

	began := time.Now()
	for pause := progressDelay; ; pause = progressInterval {
		select {
		case <-done:
			if ctx.Err() != nil {
				return zero, ctx.Err()
			}
			return result, err
		case <-ctx.Done():
			awaitGrace(done)
			return zero, ctx.Err()
		case <-time.After(pause):
		}

		if text := stage.Load(); text != nil {
			fmt.Fprintf(con.Err, "%s (%.0f s so far)\n", render.Printable(*text), time.Since(began).Seconds())
		}
	}
}

// awaitGrace reports whether done is closed in time.
func awaitGrace(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	case <-time.After(interruptGrace):
		return false
	}
}

// Stdin returns In, whose reads fail with context.Canceled soon after an interrupt.
func (con *Console) Stdin() io.Reader { return &stdin{Console: con} }

type stdin struct {
	*Console
	// deadline is set once an interrupt has been seen.
	deadline time.Time
}

func (s *stdin) Read(p []byte) (int, error) {
	if !s.deadline.IsZero() && time.Now().After(s.deadline) {
		return 0, context.Canceled
	}

	// An abandoned read must not write to p.
	buffer := make([]byte, min(len(p), 64<<10))
	var n int
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		n, err = s.In.Read(buffer)
	}()

	select {
	case <-done:
	case <-s.Interrupted:
		if s.deadline.IsZero() {
			s.deadline = time.Now().Add(interruptGrace)
		}
		if !awaitGrace(done) {
			return 0, context.Canceled
		}
	}
	return copy(p, buffer[:n]), err
}
