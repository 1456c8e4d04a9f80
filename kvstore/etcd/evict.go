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

// Evict implements Store.
func (m *Memory) Evict(ctx context.Context, key string) error {
	s := m.store
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := m.usable(ctx); err != nil {
		return m.requestError("evict", key, err)
	}
	left, ok := s.keys[key]
	if !ok {
		return nil
	}
	revision := s.revision + 1
	s.delete(key, revision)
	for other, k := range s.keys {
		if left.lease != 0 && k.lease == left.lease {
			s.delete(other, revision)
		}
	}
	delete(s.leases, left.lease)
	s.recoverClients()
	return nil
}
