package peering

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"time"

	"causeway/clustermesh/internal/nodelink"
	"causeway/clustermesh/peering/records"
	"causeway/kvstore"
)

// connectingKey exists while a connect runs on any node of this cluster, so
// that only one runs at a time.
const connectingKey = kvstore.PrivatePrefix + "connecting"

// lockOwner is the value at connectingKey.
type lockOwner struct {
	Node string    `json:"node"`
	At   time.Time `json:"at"`
}

// connectLock is held during a connect. It has no lease, because leases far
// outlive a process. Instead, a lock older than records.JoiningTTL is taken over.
type connectLock struct {
	*Config
	revision int64
}

func lockConnecting(ctx context.Context, cfg *Config) (*connectLock, error) {
	entry, err := cfg.Store.Get(ctx, connectingKey)
	if err == nil {
		var other lockOwner
		if json.Unmarshal(entry.Value, &other) == nil && cfg.Now().Sub(other.At).Abs() < records.JoiningTTL {
			return nil, lockHeldError(other, cfg.Now())
		}
	} else if !errors.Is(err, kvstore.ErrNotFound) {
		return nil, fmt.Errorf("cannot read the local etcd: %w", err)
	}
	l := &connectLock{cfg, entry.Revision}
	return l, l.refresh(ctx)
}

func lockHeldError(other lockOwner, now time.Time) error {
	return fmt.Errorf("node %s has been running a connect for %s: wait for it to finish",
		nodelink.Sanitize(other.Node), now.Sub(other.At).Abs().Round(time.Second))
}

// refresh acquires or renews the lock.
func (l *connectLock) refresh(ctx context.Context) error {
	value := records.Encode(lockOwner{l.Self.Node, l.Now().UTC()})
	err := l.Store.Txn(ctx, []kvstore.Condition{{Key: connectingKey, Revision: l.revision}}, []kvstore.Op{{
		Kind: kvstore.OpPut, Key: connectingKey, Value: value,
	}})
	if errors.Is(err, kvstore.ErrConflict) {
		return errors.New("another connect started at the same time: wait for it to finish")
	}
	if err != nil {
		return fmt.Errorf("cannot write to the local etcd: %w", err)
	}
	entry, err := l.Store.Get(ctx, connectingKey)
	if err != nil {
		return fmt.Errorf("cannot read the local etcd: %w", err)
	}
	if string(entry.Value) != string(value) {
		return errors.New("another connect started at the same time: wait for it to finish")
	}
	l.revision = entry.Revision
	return nil
}

func (l *connectLock) release(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), rollbackTimeout)
	defer cancel()
	err := l.Store.Txn(ctx, []kvstore.Condition{{Key: connectingKey, Revision: l.revision}}, []kvstore.Op{{
		Kind: kvstore.OpDelete, Key: connectingKey,
	}})
	if err != nil && !errors.Is(err, kvstore.ErrConflict) {
		l.Log.Warn("failed to release the connect lock; other connects must wait for it to expire",
			"for", records.JoiningTTL, "error", err)
	}
}
