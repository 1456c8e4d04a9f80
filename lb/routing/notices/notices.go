// Package notices carries the controller's messages about Kubernetes objects through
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

// Topic is one kind of message.
type Topic struct {
	// key holds a JSON list of messages, and exists only while there are any.
	key string
	// id is that of the problems, and objects names what they are about.
	id, objects string
}

// The topics. Their keys are under the prefix that the nodes' etcd role can read in every
// supported release.
var (
	GatewayObjects = Topic{kvstore.PrivatePrefix + "gateway/notices", problem.UnknownField, "gateway objects"}
	Peerings       = Topic{kvstore.PrivatePrefix + "gateway/peering-notices", problem.PeeringFrozen, "Peerings"}
)

const (
	maxMessages   = 5
	retryInterval = 2 * time.Second
)

// Writer keeps a topic's key up to date.
type Writer struct {
	topic    Topic
	messages atomic.Pointer[[]string]
	changed  chan struct{}
}

// NewWriter returns a Writer that writes nothing until Set is called.
func NewWriter(topic Topic) *Writer { return &Writer{topic: topic, changed: make(chan struct{}, 1)} }

// Set replaces the messages, of which it keeps the first few. It never blocks.
func (w *Writer) Set(messages []string) {
	messages = phrase.Shorten(messages, maxMessages, "%d more "+w.topic.objects+" are affected")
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
		if err := write(ctx, store, w.topic.key, *w.messages.Load()); err != nil && ctx.Err() == nil {
			log.Warn("failed to publish the notices about "+w.topic.objects+"; retrying", "error", err)
			again = time.After(retryInterval)
		}
	}
}

func write(ctx context.Context, store kvstore.Store, key string, messages []string) error {
	op := kvstore.Op{Kind: kvstore.OpDelete, Key: key}
	if len(messages) > 0 {
		op.Kind = kvstore.OpPut
		op.Value, _ = json.Marshal(messages) // Strings always encode.
	}
	return store.Txn(ctx, nil, []kvstore.Op{op})
}

// Reader follows a topic's key. It is safe for concurrent use.
type Reader struct {
	Topic    Topic
	problems atomic.Pointer[problem.List]
}

// Run watches until ctx is done.
func (r *Reader) Run(ctx context.Context, store kvstore.Store) {
	for batch := range store.Watch(ctx, r.Topic.key) {
		for _, e := range batch.Events {
			if e.Key != r.Topic.key {
				continue
			}

			var messages []string
			if e.Kind == kvstore.EventPut {
				_ = json.Unmarshal(e.Value, &messages) // The objects' conditions have the same messages.
			}
			r.problems.Store(new(problem.Reported(r.Topic.id, messages...).Degrading()))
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
