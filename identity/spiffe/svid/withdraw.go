package svid

import (
	"bytes"
	"context"
	"errors"

	"causeway/kvstore"
)

// withdrawn takes the place of a bundle. Deleting the key would not do: peers keep the last
// bundle then, in case etcd has lost its data.
var withdrawn = []byte(`{"withdrawn":true}`)

// IsWithdrawn reports whether a value of [BundleKey] says that the cluster issues no SVIDs.
func IsWithdrawn(value []byte) bool { return bytes.Equal(value, withdrawn) }

// Withdraw makes peers stop trusting a cluster's former CA. It does nothing if the cluster has
// published no bundle, or if its agents share a CA in etcd.
func Withdraw(ctx context.Context, etcd kvstore.Store, cluster string) error {
	entry, err := etcd.Get(ctx, BundleKey(cluster))
	if errors.Is(err, kvstore.ErrNotFound) || IsWithdrawn(entry.Value) {
		return nil
	}
	if err != nil {
		return err
	}

	if _, err := etcd.Get(ctx, stateKey); !errors.Is(err, kvstore.ErrNotFound) {
		return err
	}
	return putAt(ctx, etcd, BundleKey(cluster), entry.Revision, withdrawn)
}
