package publish

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"

	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/lb/routing"
)

// Limits of one transaction. etcd accepts 128 operations and 1.5 MiB.
const (
	maxOps   = 128
	maxBytes = routing.MaxRow
)

// ErrEnded means that the term ended before the rows were stored. The next
// leader writes them.
var ErrEnded = errors.New("no longer the leader")

// deletionOrder lists each table before those that its rows refer to.
var deletionOrder = []routing.Table{
	routing.Announcements, routing.Routes, routing.ListenerLists, routing.Gateways, routing.Certificates,
	routing.Passwords,
}

// Term writes rows during one period of leadership. It is safe for concurrent
// use.
type Term struct {
	store kvstore.Store
	fence []kvstore.Condition
	log   *slog.Logger
	ended <-chan struct{}
	wake  chan struct{}
	// version is that of the last mark. Only run uses it.
	version int64

	mu      sync.Mutex
	pending []routing.Change
	other   []kvstore.Op
	started bool
	// next is closed when pending is stored, and last when everything written so
	// far is.
	next, last chan struct{}
}

func newTerm(store kvstore.Store, revision int64, log *slog.Logger, ended <-chan struct{}) *Term {
	first := make(chan struct{})
	return &Term{
		store: store, fence: []kvstore.Condition{{Key: LeaderKey, Revision: revision}},
		log: log, ended: ended,
		wake: make(chan struct{}, 1), next: first, last: first,
	}
}

// Write queues changes, which are stored in order, and does not block. The
// first call of a term must hold every row, even if there are none: all others
// are deleted. A row over [routing.MaxRow] is logged and deleted.
func (t *Term) Write(changes []routing.Change) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.started && len(changes) == 0 {
		return
	}
	t.started = true
	t.pending = append(t.pending, changes...)
	t.last = t.next
	wait.Notify(t.wake)
}

// Apply queues writes to keys that are not rows, under the same fence. They are
// stored in order, after the rows. It must not precede the first Write.
func (t *Term) Apply(ops []kvstore.Op) {
	if len(ops) == 0 {
		return
	}

	replaced := make(map[string]bool, len(ops))
	for _, op := range ops {
		replaced[op.Key] = true
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	// A transaction must not have a key twice.
	t.other = append(slices.DeleteFunc(t.other, func(op kvstore.Op) bool { return replaced[op.Key] }), ops...)
	t.last = t.next
	wait.Notify(t.wake)
}

// Wait returns nil once the full sync and all earlier writes are stored.
func (t *Term) Wait(ctx context.Context) error {
	t.mu.Lock()
	stored := t.last
	t.mu.Unlock()
	select {
	case <-stored:
		return nil
	case <-t.ended:
		return ErrEnded
	case <-ctx.Done():
		return ctx.Err()
	}
}

// run stores what is written until ctx ends or a request fails.
func (t *Term) run(ctx context.Context) error {
	marker := newMarker()
	for synced := false; ; synced = true {
		select {
		case <-t.wake:
		case <-ctx.Done():
			return nil
		}
		t.mu.Lock()
		changes := t.pending
		other := t.other
		stored := t.next
		t.pending = nil
		t.other = nil
		t.next = make(chan struct{})
		t.mu.Unlock()

		ops := t.encode(marker.mark(changes))
		if !synced {
			existing, err := t.store.List(ctx, routing.RowsPrefix)
			if err != nil {
				return fmt.Errorf("list the gateway rows: %w", err)
			}
			ops = differences(existing, ops)
			if i := slices.IndexFunc(existing, func(e kvstore.Entry) bool { return e.Key == routing.SyncedKey }); i >= 0 {
				t.version = VersionOf(existing[i].Value)
			}
		}
		if !synced || len(ops) > 0 {
			ops = append(ops, t.nextMark())
		}

		if err := t.commit(ctx, append(ops, other...)); err != nil {
			return err
		}
		close(stored)
	}
}

// encode returns the operation of each change.
func (t *Term) encode(changes []routing.Change) []kvstore.Op {
	ops := make([]kvstore.Op, 0, len(changes))
	for _, change := range changes {
		key := change.Key()
		op := kvstore.Op{Kind: kvstore.OpDelete, Key: key.String()}
		if change.Gone == nil {
			if value, err := change.Encode(); err != nil {
				// The previous version may lack an access control that this one has.
				t.log.Error("an object is not served", "object", key.ID.String(), "error", err)
			} else {
				op.Kind = kvstore.OpPut
				op.Value = value
			}
		}
		ops = append(ops, op)
	}
	return ops
}

// differences returns the operations that leave exactly the desired rows.
func differences(existing []kvstore.Entry, desired []kvstore.Op) (ops []kvstore.Op) {
	stale := make(map[string][]byte, len(existing))
	for _, entry := range existing {
		stale[entry.Key] = entry.Value
	}

	for _, op := range desired {
		if op.Kind == kvstore.OpPut {
			if !bytes.Equal(stale[op.Key], op.Value) {
				ops = append(ops, op)
			}
			delete(stale, op.Key)
		}
	}
	delete(stale, routing.SyncedKey)

	puts := len(ops)
	for key := range stale {
		ops = append(ops, kvstore.Op{Kind: kvstore.OpDelete, Key: key})
	}

	rank := func(op kvstore.Op) int {
		key, _ := routing.ParseKey(op.Key) // Malformed keys go first.
		return slices.Index(deletionOrder, key.Table)
	}
	slices.SortFunc(ops[puts:], func(a, b kvstore.Op) int { return rank(a) - rank(b) })
	return ops
}

// commit applies ops in order, in as few transactions as etcd's limits allow.
func (t *Term) commit(ctx context.Context, ops []kvstore.Op) error {
	for len(ops) > 0 {
		n := 0
		size := 0
		for ; n < min(len(ops), maxOps); n++ {
			size += len(ops[n].Key) + len(ops[n].Value)
			if size > maxBytes && n > 0 {
				break
			}
		}
		switch err := t.store.Txn(ctx, t.fence, ops[:n]); {
		case errors.Is(err, kvstore.ErrConflict):
			return errDeposed
		case err != nil:
			return fmt.Errorf("write the gateway rows: %w", err)
		}
		ops = ops[n:]
	}
	return nil
}
