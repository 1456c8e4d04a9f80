// Package notices carries the controller's messages about gateway objects through
// etcd to the agents' status. Nothing that is served depends on them.
package notices

import (
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"causeway/internal/phrase"
	"causeway/internal/problem"
	"causeway/internal/wait"
	"causeway/kvstore"
)

// Key holds a JSON list of messages, and exists only while there are any.
const Key = kvstore.PrivatePrefix + "gateway/notices"

const (
	maxMessages   = 5
	retryInterval = 2 * time.Second
)

// Writer keeps the key up to date.
type Writer struct {
	messages atomic.Pointer[[]string]
	changed  chan struct{}
}

// NewWriter returns a Writer that writes nothing until Set is called.
func NewWriter() *Writer { return &Writer{changed: make(chan struct{}, 1)} }

// Set replaces the messages, of which it keeps the first few. It never blocks.
func (w *Writer) Set(messages []string) {
	messages = phrase.Shorten(messages, maxMessages, "%d more gateway objects are affected")
	if last := w.messages.Swap(&messages); last == nil || !slices.Equal(*last, messages) {
		wait.Notify(w.changed)
	}
}

// Run writes until ctx is done.
func (w *Writer) Run(ctx context.Context, store kvstore.Store, log *slog.Logger) {
	var again <-chan time.Time
	for {
		select {
		case <-w.changed:
		case <-again:
		case <-ctx.Done():
			return
		}

		again = nil
		if err := write(ctx, store, *w.messages.Load()); err != nil && ctx.Err() == nil {
			log.Warn("failed to publish the notices about gateway objects; retrying", "error", err)
			again = time.After(retryInterval)
		}
	}
}

func write(ctx context.Context, store kvstore.Store, messages []string) error {
	op := kvstore.Op{Kind: kvstore.OpDelete, Key: Key}
	if len(messages) > 0 {
		op.Kind = kvstore.OpPut
		op.Value, _ = json.Marshal(messages) // Strings always encode.
	}
	return store.Txn(ctx, nil, []kvstore.Op{op})
}

// Reader follows the key. The zero value is ready, and is safe for concurrent use.
type Reader struct{ problems atomic.Pointer[problem.List] }

// Run watches until ctx is done.
func (r *Reader) Run(ctx context.Context, store kvstore.Store) {
	for batch := range store.Watch(ctx, Key) {
		for _, e := range batch.Events {
			if e.Key != Key {
				continue
			}

			var messages []string
			if e.Kind == kvstore.EventPut {
				_ = json.Unmarshal(e.Value, &messages) // The objects' conditions have the same messages.
			}
			r.problems.Store(new(problem.Reported(problem.UnknownField, messages...).Degrading()))
		}
	}
}

// Problems returns the latest notices.
func (r *Reader) Problems() problem.List {
	if problems := r.problems.Load(); problems != nil {
		return *problems
	}
	return nil
}
