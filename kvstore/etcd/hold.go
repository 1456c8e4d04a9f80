package etcd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"causeway/kvstore"
	"causeway/kvstore/internal/txn"
)

// Hold implements Store.
func (e *etcd) Hold(ctx context.Context, key string, value []byte, ttl time.Duration) (*kvstore.Held, error) {
	if err := txn.CheckHold(ttl); err != nil {
		return nil, fmt.Errorf("kvstore: hold %q: %w", key, err)
	}
	rctx, cancel := e.request(ctx)
	defer cancel()
	begun := time.Now()
	lease, err := idempotent(rctx, e.selector, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return e.client.Grant(ctx, int64((ttl+time.Second-1)/time.Second))
	})
	if err != nil {
		return nil, e.requestError("hold", key, err)
	}
	resp, err := retryOnAuthChange(rctx, func() (*clientv3.TxnResponse, error) {
		put := clientv3.OpPut(key, string(value), clientv3.WithLease(lease.ID))
		return e.client.Txn(rctx).If(etcdCompares([]kvstore.Condition{{Key: key}})...).Then(put).Commit()
	})
	if err == nil && !resp.Succeeded {
		err = kvstore.ErrConflict
	}
	if err != nil {
		// The write may have been applied. Revoking the lease then deletes the key.
		e.spawn(func() { _ = e.revoke(e.ctx, lease.ID) })
		return nil, e.requestError("hold", key, err)
	}
	e.tracker.recordResponse(resp.Header)

	kctx, stop := context.WithCancel(e.ctx)
	lost := make(chan struct{})
	if !e.spawn(func() {
		defer close(lost)
		e.keepAlive(kctx, lease.ID, time.Duration(lease.TTL)*time.Second, begun)
	}) {
		stop()
		return nil, e.requestError("hold", key, kvstore.ErrClosed)
	}
	return kvstore.NewHeld(resp.Header.Revision, lost, func(ctx context.Context) error {
		stop()
		<-lost
		rctx, cancel := e.request(ctx)
		defer cancel()
		if err := e.revoke(rctx, lease.ID); err != nil {
			return e.requestError("release", key, err)
		}
		return nil
	}), nil
}

// keepAlive renews a lease, which was last renewed at the given time. It returns
// when the lease has expired or may have, or when ctx ends.
func (e *etcd) keepAlive(ctx context.Context, lease clientv3.LeaseID, ttl time.Duration, renewed time.Time) {
	pause := ttl / 3
	for {
		select {
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
		begun := time.Now()
		rctx, cancel := context.WithTimeout(ctx, max(ttl/3, minBackoff))
		_, err := e.client.KeepAliveOnce(rctx, lease)
		cancel()
		switch {
		case err == nil:
			renewed = begun
			pause = ttl / 3
			continue
		case errors.Is(err, rpctypes.ErrLeaseNotFound):
			return
		}
		pause = minBackoff
		if time.Since(renewed) > ttl {
			return
		}
	}
}

// revoke revokes a lease. An expired lease is not an error.
func (e *etcd) revoke(ctx context.Context, lease clientv3.LeaseID) error {
	ctx, cancel := context.WithTimeout(ctx, e.timeout)
	defer cancel()
	if _, err := e.client.Revoke(ctx, lease); err != nil && !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return err
	}
	return nil
}
