// Package connectlock is the lock in a cluster's etcd that lets one connect or merge run
// at a time.
package connectlock

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/internal/process"
	"causeway/clustermesh/peering/records"
	"causeway/kvstore"
)

// Key exists while a connect runs on any node of this cluster, so
// that only one runs at a time.
const Key = kvstore.PrivatePrefix + "connecting"

// releaseTimeout limits a release, which may run after the operation's context has ended.
const releaseTimeout = 3 * time.Second

// Owner is the value at Key.
type Owner struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

// Lock is held during a connect. It has no lease, because leases far
// outlive a process. Instead, a lock older than records.JoiningTTL is taken over.
type Lock struct {
	env      *process.Env
	revision int64
}

// Acquire takes the lock, or names the node that holds it.
func Acquire(ctx context.Context, env *process.Env) (*Lock, error) {
	entry, err := env.Store.Get(ctx, Key)
	if err == nil {
		var other Owner
		if json.Unmarshal(entry.Value, &other) == nil && env.Now().Sub(other.At).Abs() < records.JoiningTTL {
			return nil, heldError(other, env.Now())
		}
	} else if !errors.Is(err, kvstore.ErrNotFound) {
		return nil, fmt.Errorf("cannot read the local etcd: %w", err)
	}
	l := &Lock{env, entry.Revision}
	return l, l.Refresh(ctx)
}

func heldError(other Owner, now time.Time) error {
	return fmt.Errorf("node %s has been running a connect for %s: wait for it to finish",
		nodelink.Sanitize(other.Node), now.Sub(other.At).Abs().Round(time.Second))
}

// Refresh acquires or renews the lock.
func (l *Lock) Refresh(ctx context.Context) error {
	value := records.Encode(Owner{l.env.Self.Node, l.env.Now().UTC()})
	err := l.env.Store.Txn(ctx, []kvstore.Condition{{Key: Key, Revision: l.revision}}, []kvstore.Op{{
		Kind: kvstore.OpPut, Key: Key, Value: value,
	}})
	if errors.Is(err, kvstore.ErrConflict) {
		return errors.New("another connect started at the same time: wait for it to finish")
	}
	if err != nil {
		return fmt.Errorf("cannot write to the local etcd: %w", err)
	}
	entry, err := l.env.Store.Get(ctx, Key)
	if err != nil {
		return fmt.Errorf("cannot read the local etcd: %w", err)
	}
	if string(entry.Value) != string(value) {
		return errors.New("another connect started at the same time: wait for it to finish")
	}
	l.revision = entry.Revision
	return nil
}

// Release gives up the lock, unless another connect has taken it over.
func (l *Lock) Release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
	defer cancel()
	err := l.env.Store.Txn(ctx, []kvstore.Condition{{Key: Key, Revision: l.revision}}, []kvstore.Op{{
		Kind: kvstore.OpDelete, Key: Key,
	}})
	if err != nil && !errors.Is(err, kvstore.ErrConflict) {
		l.env.Log.Warn("failed to release the connect lock; other connects must wait for it to expire",
			"for", records.JoiningTTL, "error", err)
	}
}
