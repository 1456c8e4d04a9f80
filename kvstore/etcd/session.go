package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/semaphore"

	"causeway/internal/wait"
	"causeway/kvstore"
	"causeway/kvstore/internal/txn"
)

// session owns the lease of leased keys, and remembers those keys so that it can
// rewrite them. The lease is granted at the first leased write.
//
// After an outage it first tries to renew the old lease. It acquires a new one and
// rewrites the keys only if etcd reports that the old one has expired, so keys with
// a live lease never disappear briefly.
type session struct {
	client   *clientv3.Client
	selector *endpointSelector
	ttl      time.Duration
	timeout  time.Duration
	log      *slog.Logger
	woken    chan struct{}

	// gate excludes writes (weight 1) while leased keys are rewritten (weight
	// allWrites), which could otherwise undo a concurrent Put or Delete. The lock
	// order is gate, granting, mu.
	gate     *semaphore.Weighted
	granting *semaphore.Weighted

	mu      sync.Mutex
	lease   clientv3.LeaseID
	granted time.Duration // the lease's TTL as the server set it
	owned   map[string]txn.OwnedKey
	stale   bool // owned keys may be missing from the store
}

const (
	allWrites = 1 << 20
	// rewriteKeys and rewriteBytes keep a rewrite's transactions well within
	// etcd's limits.
	rewriteKeys  = 32
	rewriteBytes = 512 << 10
)

func newSession(client *clientv3.Client, selector *endpointSelector, cfg Config) *session {
	return &session{
		client:   client,
		selector: selector,
		ttl:      cfg.LeaseTTL,
		timeout:  cfg.RequestTimeout,
		log:      cfg.Log,
		woken:    make(chan struct{}, 1),
		gate:     semaphore.NewWeighted(allWrites),
		granting: semaphore.NewWeighted(1),
		owned:    make(map[string]txn.OwnedKey),
	}
}

// wake makes run refresh the lease now.
func (s *session) wake() {
	wait.Notify(s.woken)
}

func (s *session) leaseID() clientv3.LeaseID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lease
}

// write commits a transaction. If the lease has expired, it acquires a new one and
// retries once.
func (s *session) write(ctx context.Context, conds []kvstore.Condition, ops []kvstore.Op) (*clientv3.TxnResponse, error) {
	resp, lease, err := s.tryWrite(ctx, conds, ops)
	if !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return resp, err
	}
	if err := s.renew(ctx, lease); err != nil {
		return nil, err
	}
	resp, _, err = s.tryWrite(ctx, conds, ops)
	return resp, err
}

func (s *session) tryWrite(
	ctx context.Context, conds []kvstore.Condition, ops []kvstore.Op,
) (*clientv3.TxnResponse, clientv3.LeaseID, error) {
	if err := s.gate.Acquire(ctx, 1); err != nil {
		return nil, clientv3.NoLease, err
	}
	defer s.gate.Release(1)
	lease := clientv3.NoLease
	if txn.AnyLeased(ops) {
		var err error
		if lease, err = s.ensureLease(ctx); err != nil {
			return nil, lease, err
		}
	}
	commit := func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.client.Txn(ctx).If(etcdCompares(conds)...).Then(etcdOps(ops, lease)...).Commit()
	}
	var resp *clientv3.TxnResponse
	var err error
	if len(conds) == 0 {
		resp, err = idempotent(ctx, s.selector, commit)
	} else { // a retry could conflict with the first attempt
		resp, err = retryOnAuthChange(ctx, func() (*clientv3.TxnResponse, error) { return commit(ctx) })
	}
	if err == nil && resp.Succeeded {
		s.remember(conds, ops)
	}
	return resp, lease, err
}

// remember updates the owned keys after a successful write.
func (s *session) remember(conds []kvstore.Condition, ops []kvstore.Op) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, op := range ops {
		if op.Kind != kvstore.OpPut || !op.Leased {
			delete(s.owned, op.Key)
			continue
		}
		s.owned[op.Key] = txn.OwnedKey{Value: slices.Clone(op.Value), Claimed: txn.Claims(conds, op.Key)}
	}
}

// ensureLease returns the lease, and acquires one if necessary.
func (s *session) ensureLease(ctx context.Context) (clientv3.LeaseID, error) {
	if id := s.leaseID(); id != clientv3.NoLease {
		return id, nil
	}
	if err := s.granting.Acquire(ctx, 1); err != nil {
		return clientv3.NoLease, err
	}
	defer s.granting.Release(1)
	if id := s.leaseID(); id != clientv3.NoLease {
		return id, nil
	}
	return s.grant(ctx)
}

func (s *session) grant(ctx context.Context) (clientv3.LeaseID, error) {
	resp, err := idempotent(ctx, s.selector, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return s.client.Grant(ctx, max(1, int64((s.ttl+time.Second-1)/time.Second)))
	})
	if err != nil {
		return clientv3.NoLease, fmt.Errorf("grant lease: %w", err)
	}
	s.mu.Lock()
	s.lease = resp.ID
	s.granted = time.Duration(resp.TTL) * time.Second
	s.mu.Unlock()
	s.wake()
	return resp.ID, nil
}

// renew replaces the expired lease old, unless another goroutine has, and rewrites
// the owned keys.
func (s *session) renew(ctx context.Context, old clientv3.LeaseID) error {
	if err := s.gate.Acquire(ctx, allWrites); err != nil {
		return err
	}
	defer s.gate.Release(allWrites)
	if s.leaseID() != old {
		return nil
	}
	if _, err := s.grant(ctx); err != nil {
		return err
	}
	s.markStale()
	s.log.Warn("etcd lease lost; acquiring a new one and rewriting the keys", "lease", fmt.Sprintf("%x", int64(old)))
	return s.rewrite(ctx)
}

func (s *session) markStale() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.stale = s.lease != clientv3.NoLease
}

// run keeps the lease alive and recovers from outages, until ctx ends.
func (s *session) run(ctx context.Context, c *connTracker) {
	generation := c.currentGeneration()
	pauses := wait.NewBackoff(50*time.Millisecond, maxBackoff)
	retry := time.Duration(0)
	for {
		timer := time.NewTimer(s.pause(retry))
		select {
		case <-ctx.Done():
			timer.Stop()
			return
		case <-generation:
			generation = c.currentGeneration()
			s.markStale()
		case <-s.woken:
		case <-timer.C:
		}
		timer.Stop()
		if err := s.refresh(ctx); err != nil {
			retry = pauses.NextBackOff()
		} else {
			pauses.Reset()
			retry = 0
		}
	}
}

// pause returns the time until the next refresh. retry is the backoff after a
// failure, or 0.
func (s *session) pause(retry time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case retry > 0:
		return retry
	case s.lease == clientv3.NoLease:
		return time.Hour
	}
	return s.granted / 3
}

// refresh renews the lease, replaces it if it has expired, and rewrites the owned
// keys if some may be missing.
func (s *session) refresh(ctx context.Context) error {
	lease := s.leaseID()
	if lease == clientv3.NoLease {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	_, err := idempotent(ctx, s.selector, func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) {
		return s.client.KeepAliveOnce(ctx, lease)
	})
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return s.renew(ctx, lease)
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	stale := s.stale
	s.mu.Unlock()
	if !stale {
		return nil
	}
	if err := s.gate.Acquire(ctx, allWrites); err != nil {
		return err
	}
	defer s.gate.Release(allWrites)
	return s.rewrite(ctx)
}

// rewrite restores the owned keys that are missing or changed. The caller holds
// all of gate.
func (s *session) rewrite(ctx context.Context) error {
	s.mu.Lock()
	lease := s.lease
	keys := slices.Sorted(maps.Keys(s.owned))
	s.mu.Unlock()
	for len(keys) > 0 {
		n := s.batch(keys)
		if err := s.rewriteBatch(ctx, lease, keys[:n]); err != nil {
			return fmt.Errorf("write leased keys again: %w", err)
		}
		keys = keys[n:]
	}
	s.mu.Lock()
	s.stale = false
	s.mu.Unlock()
	return nil
}

// batch returns how many of keys fit into one transaction.
func (s *session) batch(keys []string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	size := 0
	for n < len(keys) && n < rewriteKeys && (n == 0 || size < rewriteBytes) {
		size += len(keys[n]) + 2*len(s.owned[keys[n]].Value)
		n++
	}
	return n
}

func (s *session) rewriteBatch(ctx context.Context, lease clientv3.LeaseID, keys []string) error {
	ops := make([]clientv3.Op, len(keys))
	s.mu.Lock()
	for i, key := range keys {
		ops[i] = rewriteOp(s.owned[key], key, lease)
	}
	s.mu.Unlock()
	resp, err := idempotent(ctx, s.selector, func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.client.Txn(ctx).Then(ops...).Commit()
	})
	if err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, key := range keys {
		outcome := resp.Responses[i].GetResponseTxn()
		for !outcome.Succeeded && s.owned[key].Claimed && len(outcome.Responses) > 0 {
			outcome = outcome.Responses[0].GetResponseTxn()
		}
		if s.owned[key].Claimed && !outcome.Succeeded {
			delete(s.owned, key)
			s.log.Warn("another writer took a leased key while the lease was lost; not overwriting it", "key", key)
		}
	}
	return nil
}

// rewriteOp puts the key unless it is unchanged or, if it is claimed, another client
// has taken it.
func rewriteOp(o txn.OwnedKey, key string, lease clientv3.LeaseID) clientv3.Op {
	put := []clientv3.Op{clientv3.OpPut(key, string(o.Value), clientv3.WithLease(lease))}
	ours := clientv3.Compare(clientv3.LeaseValue(key), "=", lease)
	same := clientv3.Compare(clientv3.Value(key), "=", string(o.Value))
	if !o.Claimed {
		return clientv3.OpTxn([]clientv3.Cmp{ours, same}, nil, put)
	}
	free := clientv3.Compare(clientv3.CreateRevision(key), "=", 0)
	// The key is still attached to the old lease if etcd has only denied the use of
	// that lease.
	unchanged := clientv3.OpTxn([]clientv3.Cmp{same}, put, nil)
	taken := clientv3.OpTxn([]clientv3.Cmp{ours}, put, []clientv3.Op{unchanged})
	return clientv3.OpTxn([]clientv3.Cmp{free}, put, []clientv3.Op{taken})
}
