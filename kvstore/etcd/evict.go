package etcd

import (
	"context"

	clientv3 "go.etcd.io/etcd/client/v3"
)

// Evict implements Store.
func (e *etcd) Evict(ctx context.Context, key string) error {
	rctx, cancel := e.request(ctx)
	defer cancel()
	resp, err := idempotent(rctx, e.selector, func(ctx context.Context) (*clientv3.GetResponse, error) {
		return e.client.Get(ctx, key)
	})
	switch {
	case err != nil:
		return e.requestError("evict", key, err)
	case len(resp.Kvs) == 0:
		return nil
	case resp.Kvs[0].Lease == 0:
		return e.Delete(ctx, key)
	}
	if err := e.revoke(rctx, clientv3.LeaseID(resp.Kvs[0].Lease)); err != nil {
		return e.requestError("evict", key, err)
	}
	return nil
}
