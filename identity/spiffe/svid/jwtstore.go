package svid

import (
	"context"
	"errors"
	"strconv"
	"sync/atomic"

	"causeway/kvstore"
)

const jwtStateKey = kvstore.PrivatePrefix + "jwt-signing-keys"

// EtcdJWTStore keeps the JWT signing keys of a cluster without Kubernetes.
type EtcdJWTStore struct {
	Etcd    kvstore.Store
	Cluster string

	last atomic.Pointer[[]byte]
}

func (*EtcdJWTStore) String() string { return "etcd key " + jwtStateKey }

// Load implements [Store]. Like [EtcdStore.Load], it restores the keys if etcd
// has lost its data, but not if only they were deleted.
func (e *EtcdJWTStore) Load(ctx context.Context) (Stored, error) {
	entry, err := e.Etcd.Get(ctx, jwtStateKey)
	if last := e.last.Load(); errors.Is(err, kvstore.ErrNotFound) && last != nil {
		err = e.Etcd.Txn(ctx, []kvstore.Condition{{Key: jwtStateKey}, {Key: BundleKey(e.Cluster)}},
			[]kvstore.Op{{Kind: kvstore.OpPut, Key: jwtStateKey, Value: *last}})
		if err == nil || errors.Is(err, kvstore.ErrConflict) {
			entry, err = e.Etcd.Get(ctx, jwtStateKey)
		}
	}
	switch {
	case errors.Is(err, kvstore.ErrNotFound):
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
		return errors.Join(kvstore.ErrConflict, err)
	}
	return putAt(ctx, e.Etcd, jwtStateKey, revision, data)
}
