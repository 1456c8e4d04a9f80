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

// session owns the leases of leased keys, and remembers those keys so that it can
// rewrite them. A lease is granted at its first write.
//
// After an outage it first tries to renew an old lease. It acquires a new one and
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

	mu sync.Mutex
	// leases only grows. All but the first have only keys that may be spread.
	leases  []*lease
	leaseOf map[string]*lease
	granted time.Duration // the leases' TTL as the server set it
}

// lease is one of a session's leases, through all its replacements. The session's mu
// guards its fields.
type lease struct {
	id    clientv3.LeaseID
	owned map[string]txn.OwnedKey
	stale bool // owned keys may be missing from the store
}

func newLease() *lease { return &lease{owned: map[string]txn.OwnedKey{}} }

const (
	allWrites = 1 << 20
	// spreadAbove is the number of keys at which a lease takes no more of those that may be spread.
	spreadAbove = 64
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
		leases:   []*lease{newLease()},
		leaseOf:  map[string]*lease{},
	}
}

// wake makes run refresh the leases now.
func (s *session) wake() {
	wait.Notify(s.woken)
}

// leaseID returns the ID of the first lease.
func (s *session) leaseID() clientv3.LeaseID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.leases[0].id
}

func (s *session) idOf(l *lease) clientv3.LeaseID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return l.id
}

// leaseFor returns the one lease that a transaction's leased keys get, or nil if it has none.
func (s *session) leaseFor(ops []kvstore.Op) *lease {
	if !txn.AnyLeased(ops) {
		return nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(ops, func(op kvstore.Op) bool { return op.Leased && !op.Spread }) {
		return s.leases[0]
	}
	if l := s.leaseOf[ops[0].Key]; l != nil && len(ops) == 1 {
		return l
	}

	for _, l := range s.leases {
		if len(l.owned) < spreadAbove {
			return l
		}
	}
	added := newLease()
	s.leases = append(s.leases, added)
	return added
}

// write commits a transaction. If its lease has expired, it acquires a new one and
// retries once.
func (s *session) write(ctx context.Context, conds []kvstore.Condition, ops []kvstore.Op) (*clientv3.TxnResponse, error) {
	l := s.leaseFor(ops)
	resp, id, err := s.tryWrite(ctx, l, conds, ops)
	if !errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return resp, err
	}
	if err := s.renew(ctx, l, id); err != nil {
		return nil, err
	}
	resp, _, err = s.tryWrite(ctx, l, conds, ops)
	return resp, err
}

func (s *session) tryWrite(
	ctx context.Context, l *lease, conds []kvstore.Condition, ops []kvstore.Op,
) (*clientv3.TxnResponse, clientv3.LeaseID, error) {
	if err := s.gate.Acquire(ctx, 1); err != nil {
		return nil, clientv3.NoLease, err
	}
	defer s.gate.Release(1)
	id := clientv3.NoLease
	if l != nil {
		var err error
		if id, err = s.ensureLease(ctx, l); err != nil {
			return nil, id, err
		}
	}
	commit := func(ctx context.Context) (*clientv3.TxnResponse, error) {
		return s.client.Txn(ctx).If(etcdCompares(conds)...).Then(etcdOps(ops, id)...).Commit()
	}
	var resp *clientv3.TxnResponse
	var err error
	if len(conds) == 0 {
		resp, err = idempotent(ctx, s.selector, commit)
	} else { // a retry could conflict with the first attempt
		resp, err = retryOnAuthChange(ctx, func() (*clientv3.TxnResponse, error) { return commit(ctx) })
	}
	if err == nil && resp.Succeeded {
		s.remember(l, conds, ops)
	}
	return resp, id, err
}

// remember updates the owned keys after a successful write.
func (s *session) remember(l *lease, conds []kvstore.Condition, ops []kvstore.Op) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, op := range ops {
		s.forget(op.Key)
		if op.Kind == kvstore.OpPut && op.Leased {
			l.owned[op.Key] = txn.OwnedKey{Value: slices.Clone(op.Value), Claimed: txn.Claims(conds, op.Key)}
			s.leaseOf[op.Key] = l
		}
	}
}

// forget disowns a key. The caller holds mu.
func (s *session) forget(key string) {
	if l := s.leaseOf[key]; l != nil {
		delete(l.owned, key)
		delete(s.leaseOf, key)
	}
}

// ensureLease returns a lease's ID, and acquires one if necessary.
func (s *session) ensureLease(ctx context.Context, l *lease) (clientv3.LeaseID, error) {
	if id := s.idOf(l); id != clientv3.NoLease {
		return id, nil
	}
	if err := s.granting.Acquire(ctx, 1); err != nil {
		return clientv3.NoLease, err
	}
	defer s.granting.Release(1)
	if id := s.idOf(l); id != clientv3.NoLease {
		return id, nil
	}
	return s.grant(ctx, l)
}

func (s *session) grant(ctx context.Context, l *lease) (clientv3.LeaseID, error) {
	resp, err := idempotent(ctx, s.selector, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return s.client.Grant(ctx, max(1, int64((s.ttl+time.Second-1)/time.Second)))
	})
	if err != nil {
		return clientv3.NoLease, fmt.Errorf("grant lease: %w", err)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	l.id = resp.ID
	granted := time.Duration(resp.TTL) * time.Second
	// Otherwise run has its timer already, and a refresh for each new lease would take quadratic time.
	if granted != s.granted {
		s.granted = granted
		s.wake()
	}
	return resp.ID, nil
}

// renew replaces a lease's expired ID, unless another goroutine has, and rewrites its keys.
func (s *session) renew(ctx context.Context, l *lease, expired clientv3.LeaseID) error {
	if err := s.gate.Acquire(ctx, allWrites); err != nil {
		return err
	}
	defer s.gate.Release(allWrites)
	if s.idOf(l) != expired {
		return nil
	}
	if _, err := s.grant(ctx, l); err != nil {
		return err
	}

	s.mu.Lock()
	l.stale = true
	s.mu.Unlock()
	s.wake() // The other leases are probably lost too, and a failed rewrite needs a retry.

	s.log.Warn("etcd lease lost; acquiring a new one and rewriting the keys", "lease", fmt.Sprintf("%x", int64(expired)))
	return s.rewrite(ctx, l)
}

func (s *session) markStale() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, l := range s.leases {
		l.stale = l.id != clientv3.NoLease
	}
}

// run keeps the leases alive and recovers from outages, until ctx ends.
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
	case s.granted == 0:
		return time.Hour
	}
	return s.granted / 3
}

// refresh renews all leases. The first has the node's own entry, so it never waits for the others.
func (s *session) refresh(ctx context.Context) error {
	s.mu.Lock()
	leases := slices.Clone(s.leases)
	s.mu.Unlock()

	for _, l := range leases {
		if err := s.refreshLease(ctx, l); err != nil {
			return err
		}
	}
	return nil
}

// refreshLease renews a lease, replaces it if it has expired, and rewrites its keys if some
// may be missing.
func (s *session) refreshLease(ctx context.Context, l *lease) error {
	id := s.idOf(l)
	if id == clientv3.NoLease {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()
	_, err := idempotent(ctx, s.selector, func(ctx context.Context) (*clientv3.LeaseKeepAliveResponse, error) {
		return s.client.KeepAliveOnce(ctx, id)
	})
	if errors.Is(err, rpctypes.ErrLeaseNotFound) {
		return s.renew(ctx, l, id)
	}
	if err != nil {
		return err
	}
	s.mu.Lock()
	stale := l.stale
	s.mu.Unlock()
	if !stale {
		return nil
	}
	if err := s.gate.Acquire(ctx, allWrites); err != nil {
		return err
	}
	defer s.gate.Release(allWrites)
	return s.rewrite(ctx, l)
}

// rewrite restores a lease's keys that are missing or changed. The caller holds all of gate.
func (s *session) rewrite(ctx context.Context, l *lease) error {
	s.mu.Lock()
	keys := slices.Sorted(maps.Keys(l.owned))
	s.mu.Unlock()
	for len(keys) > 0 {
		n := s.batch(l, keys)
		if err := s.rewriteBatch(ctx, l, keys[:n]); err != nil {
			return fmt.Errorf("write leased keys again: %w", err)
		}
		keys = keys[n:]
	}
	s.mu.Lock()
	l.stale = false
	s.mu.Unlock()
	return nil
}

// batch returns how many of keys fit into one transaction.
func (s *session) batch(l *lease, keys []string) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := 0
	size := 0
	for n < len(keys) && n < rewriteKeys && (n == 0 || size < rewriteBytes) {
		size += len(keys[n]) + 2*len(l.owned[keys[n]].Value)
		n++
	}
	return n
}

func (s *session) rewriteBatch(ctx context.Context, l *lease, keys []string) error {
	ops := make([]clientv3.Op, len(keys))
	s.mu.Lock()
	for i, key := range keys {
		ops[i] = rewriteOp(l.owned[key], key, l.id)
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
		for !outcome.Succeeded && l.owned[key].Claimed && len(outcome.Responses) > 0 {
			outcome = outcome.Responses[0].GetResponseTxn()
		}
		if l.owned[key].Claimed && !outcome.Succeeded {
			s.forget(key)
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
