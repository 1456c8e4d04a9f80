package svid

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"

	"causeway/internal/kv"
)

const jwtStateKey = kv.PrivatePrefix + "jwt-signing-keys"

// EtcdJWTStore keeps the JWT signing keys of a cluster without Kubernetes.
type EtcdJWTStore struct {
	Etcd    kv.Store
	Cluster string

	last atomic.Pointer[[]byte]
}

func (*EtcdJWTStore) String() string { return "etcd key " + jwtStateKey }

// Load implements [Store]. Like [EtcdStore.Load], it restores the keys if etcd
// has lost its data, but not if only they were deleted.
func (e *EtcdJWTStore) Load(ctx context.Context) (Stored, error) {
	entry, err := e.Etcd.Get(ctx, jwtStateKey)
	if last := e.last.Load(); errors.Is(err, kv.ErrNotFound) && last != nil {
		err = e.Etcd.Txn(ctx, []kv.Condition{{Key: jwtStateKey}, {Key: BundleKey(e.Cluster)}},
			[]kv.Op{{Kind: kv.OpPut, Key: jwtStateKey, Value: *last}})
		if err == nil || errors.Is(err, kv.ErrConflict) {
			entry, err = e.Etcd.Get(ctx, jwtStateKey)
		}
	}
	switch {
	case errors.Is(err, kv.ErrNotFound):
		return Stored{Version: "0"}, nil
	case err != nil:
		return Stored{}, err
	}
	e.last.Store(&entry.Value)
	return Stored{Data: entry.Value, Version: strconv.FormatInt(entry.Revision, 10)}, nil
}

// Save implements [Store].
func (e *EtcdJWTStore) Save(ctx context.Context, data []byte, version string) error {
	revision, err := strconv.ParseInt(version, 10, 64)
	if err != nil {
		return errors.Join(kv.ErrConflict, err)
	}
	return putAt(ctx, e.Etcd, jwtStateKey, revision, data)
}
