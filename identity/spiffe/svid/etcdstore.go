package svid

import (
	"context"
	"crypto/rand"
	"errors"
	"strconv"
	"sync/atomic"

	"causeway/kvstore"
)

const (
	stateKey   = kvstore.PrivatePrefix + "workload-ca"
	requestKey = kvstore.PrivatePrefix + "workload-ca-rotation"
)

// EtcdStore keeps the CA of a cluster without Kubernetes, where every agent can
// read it.
type EtcdStore struct {
	Etcd    kvstore.Store
	Cluster string

	last atomic.Pointer[[]byte]
}

func (*EtcdStore) String() string { return "etcd key " + stateKey }

// Load implements [Store]. It restores the CA if etcd has lost its data, but not
// if only the CA's key was deleted, which is how to replace a stolen CA.
func (e *EtcdStore) Load(ctx context.Context) (Stored, error) {
	stored, err := e.load(ctx)
	if last := e.last.Load(); err == nil && stored.Data == nil && last != nil {
		err = e.Etcd.Txn(ctx, []kvstore.Condition{{Key: stateKey}, {Key: BundleKey(e.Cluster)}}, []kvstore.Op{{Kind: kvstore.OpPut, Key: stateKey, Value: *last}})
		if err == nil || errors.Is(err, kvstore.ErrConflict) {
			stored, err = e.load(ctx)
		}
	}
	if stored.Data != nil {
		e.last.Store(&stored.Data)
	}
	return stored, err
}

func (e *EtcdStore) load(ctx context.Context) (Stored, error) {
	entries, err := e.Etcd.List(ctx, stateKey) // Both keys, at one revision.
	stored := Stored{Version: "0"}
	for _, entry := range entries {
		switch entry.Key {
		case stateKey:
			stored.Data = entry.Value
			stored.Version = strconv.FormatInt(entry.Revision, 10)
		case requestKey:
			stored.Request = string(entry.Value)
		}
	}
	return stored, err
}

// Save implements [Store].
func (e *EtcdStore) Save(ctx context.Context, data []byte, version string) error {
	revision, err := strconv.ParseInt(version, 10, 64)
	if err != nil {
		return errors.Join(kvstore.ErrConflict, err)
	}
	return putAt(ctx, e.Etcd, stateKey, revision, data)
}

// RequestRotation makes the next sync start a rotation.
func (e *EtcdStore) RequestRotation(ctx context.Context) error {
	return e.Etcd.Put(ctx, requestKey, []byte(rand.Text()))
}

// putAt writes a key that is at revision, or absent if that is 0.
func putAt(ctx context.Context, etcd kvstore.Store, key string, revision int64, value []byte) error {
	return etcd.Txn(ctx, []kvstore.Condition{{Key: key, Revision: revision}}, []kvstore.Op{{Kind: kvstore.OpPut, Key: key, Value: value}})
}
