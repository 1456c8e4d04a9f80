// Package fake is a store in memory, with faults that tests can inject. It passes the
// same contract test as package etcd, which runs that test for both.
package fake

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"causeway/kvstore"
	"causeway/kvstore/internal/txn"
	"causeway/kvstore/quota"
)

// Memory is an in-memory Store for tests. It passes the same contract test as
// the etcd implementation and supports fault injection. Use Client to simulate
// several agents sharing a store. Unlike the etcd client, it fails immediately
// while disconnected instead of waiting.
type Memory struct {
	store  *memoryStore
	ctx    context.Context
	cancel context.CancelFunc

	// store.mu guards the remaining fields.
	closed       bool
	wg           sync.WaitGroup
	fault        error
	disconnected bool
	lastContact  time.Time
	reconnects   int
	generation   int // of the store, as this client last knew it
	lease        int64
	holds        map[int64]chan struct{} // the Lost channels of held keys, by lease
	owned        map[string]txn.OwnedKey
	quota        quota.Quota
	excess       map[*memoryWatch]int // keys omitted because of the quota
}

var _ kvstore.Store = (*Memory)(nil)

// NewMemory returns a client of a new, empty store.
func NewMemory() *Memory {
	s := &memoryStore{
		keys: make(map[string]memoryKey), leases: make(map[int64]bool), changed: make(chan struct{}), revision: 1,
		terms: make(map[int64]leaseTerm),
	}
	return s.client()
}

// Client returns another client of the same store, with a lease of its own.
func (m *Memory) Client() *Memory {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	return m.store.client()
}

// SetQuota sets the quota for this client's future watches. See Config.Quota.
func (m *Memory) SetQuota(q quota.Quota) {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	m.quota = q
}

// Fail makes every request from this client fail with err until Fail(nil) is
// called. Watches continue. ErrDenied is also reported by Status.
func (m *Memory) Fail(err error) {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	m.fault = err
}

// Disconnect simulates a lost connection: requests fail with ErrUnavailable and
// watches stall.
func (m *Memory) Disconnect() {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	m.disconnected = true
}

// Reconnect undoes Disconnect. Watches deliver the events they missed. If the
// lease has expired, the client acquires a new one and rewrites its leased
// keys.
func (m *Memory) Reconnect() {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	if !m.disconnected {
		return
	}
	m.disconnected = false
	m.reconnects++
	m.lastContact = time.Now()
	m.recover()
	m.store.notify()
}

// ExpireLeases deletes all leases and their keys, simulating an outage longer
// than their TTL. Connected clients rewrite their keys at later revisions.
func (m *Memory) ExpireLeases() {
	s := m.store
	s.mu.Lock()
	defer s.mu.Unlock()
	revision := s.revision + 1
	for _, key := range slices.Sorted(maps.Keys(s.keys)) {
		if s.keys[key].lease != 0 {
			s.delete(key, revision)
		}
	}
	s.leases = make(map[int64]bool)
	s.recoverClients()
}

// Compact discards the history, which forces watches stalled by Disconnect to
// relist.
func (m *Memory) Compact() {
	s := m.store
	s.mu.Lock()
	defer s.mu.Unlock()
	s.history = nil
	s.compacted = s.revision
}

// Wipe empties the store and resets its revision, simulating data loss on the
// server. Connected clients rewrite their leased keys.
func (m *Memory) Wipe() {
	s := m.store
	s.mu.Lock()
	defer s.mu.Unlock()
	s.keys = make(map[string]memoryKey)
	s.leases = make(map[int64]bool)
	s.history = nil
	s.compacted = 0
	s.revision = 1
	s.generation++
	s.recoverClients()
}

// Get implements Store.
func (m *Memory) Get(ctx context.Context, key string) (kvstore.Entry, error) {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	if err := m.usable(ctx); err != nil {
		return kvstore.Entry{}, m.requestError("get", key, err)
	}
	k, ok := m.store.keys[key]
	if !ok {
		return kvstore.Entry{}, m.requestError("get", key, kvstore.ErrNotFound)
	}
	return k.entry(key), nil
}

// List implements Store.
func (m *Memory) List(ctx context.Context, prefix string) ([]kvstore.Entry, error) {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	if err := m.usable(ctx); err != nil {
		return nil, m.requestError("list", prefix, err)
	}
	return m.store.list(prefix), nil
}

// Put implements Store.
func (m *Memory) Put(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) error {
	return m.write(ctx, "put", key, nil, []kvstore.Op{txn.PutOp(key, value, opts)})
}

// Create implements Store.
func (m *Memory) Create(ctx context.Context, key string, value []byte, opts ...kvstore.PutOption) error {
	return m.write(ctx, "create", key, []kvstore.Condition{{Key: key}}, []kvstore.Op{txn.PutOp(key, value, opts)})
}

// CompareAndSwap implements Store.
func (m *Memory) CompareAndSwap(
	ctx context.Context, key string, revision int64, value []byte, opts ...kvstore.PutOption,
) error {
	conds := []kvstore.Condition{{Key: key, Revision: revision}}
	return m.write(ctx, "compare and swap", key, conds, []kvstore.Op{txn.PutOp(key, value, opts)})
}

// Delete implements Store.
func (m *Memory) Delete(ctx context.Context, key string) error {
	return m.write(ctx, "delete", key, nil, []kvstore.Op{{Kind: kvstore.OpDelete, Key: key}})
}

// Txn implements Store.
func (m *Memory) Txn(ctx context.Context, conds []kvstore.Condition, ops []kvstore.Op) error {
	return m.write(ctx, "transaction on", txn.Name(conds, ops), conds, ops)
}

// Status implements Store.
func (m *Memory) Status() kvstore.Status {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	status := kvstore.Status{
		Connected:   !m.disconnected && !m.closed,
		Endpoints:   []string{"memory"},
		LastContact: m.lastContact,
		Revision:    m.store.revision,
		Reconnects:  m.reconnects,
	}
	if m.lease != 0 {
		status.Lease = fmt.Sprintf("%x", m.lease)
	}
	for _, n := range m.excess {
		status.Excess += n
	}
	switch {
	case m.closed:
		status.LastError = kvstore.ErrClosed.Error()
	case errors.Is(m.fault, kvstore.ErrDenied):
		status.Connected, status.Denied, status.LastError = false, true, "memory: "+m.fault.Error()
	case m.disconnected:
		status.LastError = "memory: disconnected"
	}
	return status
}

// Close implements Store. The lease stays until ExpireLeases.
func (m *Memory) Close() error {
	m.store.mu.Lock()
	m.closed = true
	for lease := range m.holds {
		m.dropHold(lease)
	}
	m.store.mu.Unlock()
	m.cancel()
	m.wg.Wait()
	return nil
}

func (m *Memory) requestError(action, key string, err error) error {
	return fmt.Errorf("kvstore: %s %q at memory: %w", action, key, err)
}

// usable returns the error with which a request must fail, or nil. It requires
// store.mu.
func (m *Memory) usable(ctx context.Context) error {
	switch {
	case m.closed:
		return kvstore.ErrClosed
	case ctx.Err() == context.DeadlineExceeded:
		return fmt.Errorf("%w: %w", kvstore.ErrUnavailable, ctx.Err())
	case ctx.Err() != nil:
		return ctx.Err()
	case m.fault != nil:
		return m.fault
	case m.disconnected:
		return fmt.Errorf("%w: disconnected", kvstore.ErrUnavailable)
	}
	m.lastContact = time.Now()
	return nil
}

func (m *Memory) write(ctx context.Context, action, key string, conds []kvstore.Condition, ops []kvstore.Op) error {
	m.store.mu.Lock()
	defer m.store.mu.Unlock()
	if err := txn.Check(conds, ops); err != nil {
		return fmt.Errorf("kvstore: %s %q: %w", action, key, err)
	}
	if err := m.usable(ctx); err != nil {
		return m.requestError(action, key, err)
	}
	for _, c := range conds {
		if !m.store.satisfies(c) {
			return m.requestError(action, key, kvstore.ErrConflict)
		}
	}
	if txn.AnyLeased(ops) {
		m.ensureLease()
	}
	revision := m.store.revision + 1
	for _, op := range ops {
		m.do(op, conds, revision)
	}
	m.store.notify()
	return nil
}

func (m *Memory) do(op kvstore.Op, conds []kvstore.Condition, revision int64) {
	lease := int64(0)
	if op.Kind == kvstore.OpPut && op.Leased {
		lease = m.lease
		m.owned[op.Key] = txn.OwnedKey{Value: slices.Clone(op.Value), Claimed: txn.Claims(conds, op.Key)}
	} else {
		delete(m.owned, op.Key)
	}
	if op.Kind == kvstore.OpDelete {
		m.store.delete(op.Key, revision)
		return
	}
	m.store.put(op.Key, op.Value, lease, revision)
}

// Hold implements Store. ExpireLeases deletes the key.
func (m *Memory) Hold(ctx context.Context, key string, value []byte, ttl time.Duration) (*kvstore.Held, error) {
	if err := txn.CheckHold(ttl); err != nil {
		return nil, fmt.Errorf("kvstore: hold %q: %w", key, err)
	}
	s := m.store
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := m.usable(ctx); err != nil {
		return nil, m.requestError("hold", key, err)
	}
	if !s.satisfies(kvstore.Condition{Key: key}) {
		return nil, m.requestError("hold", key, kvstore.ErrConflict)
	}
	lease := s.grant()
	lost := make(chan struct{})
	s.terms[lease] = leaseTerm{ttl: ttl, renewed: time.Now()}
	m.holds[lease] = lost
	s.put(key, value, lease, s.revision+1)
	s.notify()
	return kvstore.NewHeld(s.revision, lost, func(ctx context.Context) error {
		s.mu.Lock()
		defer s.mu.Unlock()
		m.dropHold(lease)
		if err := m.usable(ctx); err != nil {
			return m.requestError("release", key, err)
		}
		delete(s.leases, lease)
		if s.keys[key].lease == lease {
			s.delete(key, s.revision+1)
			s.notify()
		}
		return nil
	}), nil
}

// dropHold signals that the key held with a lease is lost.
func (m *Memory) dropHold(lease int64) {
	if lost, ok := m.holds[lease]; ok {
		close(lost)
		delete(m.holds, lease)
	}
}

func (m *Memory) ensureLease() {
	if m.lease == 0 || !m.store.leases[m.lease] {
		m.lease = m.store.grant()
	}
}

// recover simulates a session after a reconnect. Held keys whose leases expired are
// lost. If the session's lease expired or the store was wiped, it rewrites the owned
// keys.
func (m *Memory) recover() {
	s := m.store
	for lease := range m.holds {
		if !s.leases[lease] {
			m.dropHold(lease)
		}
	}
	if m.closed || m.lease == 0 || (s.leases[m.lease] && m.generation == s.generation) {
		return
	}
	m.generation = s.generation
	m.ensureLease()
	for _, key := range slices.Sorted(maps.Keys(m.owned)) {
		own := m.owned[key]
		now, exists := s.keys[key]
		switch {
		case exists && own.Claimed && now.lease != m.lease && string(now.value) != string(own.Value):
			delete(m.owned, key)
		case !exists || now.lease != m.lease || string(now.value) != string(own.Value):
			s.put(key, own.Value, m.lease, s.revision+1)
		}
	}
}

// memoryStore is the state that all clients of a store share.
type memoryStore struct {
	mu       sync.Mutex
	revision int64
	keys     map[string]memoryKey
	leases   map[int64]bool
	granted  int64
	// terms has the TTLs that ExpireOverdue applies.
	terms map[int64]leaseTerm
	// history has every change after revision compacted, oldest first.
	history   []memoryEvent
	compacted int64
	// generation counts wipes.
	generation int
	clients    []*Memory
	// changed is closed and replaced to wake the watches.
	changed chan struct{}
}

type memoryEvent struct {
	kvstore.Event
	created bool
}

type memoryKey struct {
	value    []byte
	revision int64
	lease    int64
}

func (k memoryKey) entry(key string) kvstore.Entry {
	return kvstore.Entry{Key: key, Value: slices.Clone(k.value), Revision: k.revision}
}

func (s *memoryStore) client() *Memory {
	m := &Memory{
		store: s, owned: make(map[string]txn.OwnedKey), excess: make(map[*memoryWatch]int),
		holds: make(map[int64]chan struct{}), generation: s.generation, lastContact: time.Now(),
	}
	m.ctx, m.cancel = context.WithCancel(context.Background())
	s.clients = append(s.clients, m)
	return m
}

func (s *memoryStore) grant() int64 {
	s.granted++
	s.leases[s.granted] = true
	return s.granted
}

func (s *memoryStore) satisfies(c kvstore.Condition) bool {
	if !c.Prefix {
		return s.keys[c.Key].revision == c.Revision
	}
	for key := range s.keys {
		if strings.HasPrefix(key, c.Key) {
			return false
		}
	}
	return true
}

func (s *memoryStore) list(prefix string) []kvstore.Entry {
	var entries []kvstore.Entry
	for _, key := range slices.Sorted(maps.Keys(s.keys)) {
		if strings.HasPrefix(key, prefix) {
			entries = append(entries, s.keys[key].entry(key))
		}
	}
	return entries
}

func (s *memoryStore) put(key string, value []byte, lease, revision int64) {
	k := memoryKey{value: slices.Clone(value), revision: revision, lease: lease}
	_, exists := s.keys[key]
	s.keys[key] = k
	s.revision = revision
	s.history = append(s.history, memoryEvent{kvstore.Event{Kind: kvstore.EventPut, Entry: k.entry(key)}, !exists})
}

func (s *memoryStore) delete(key string, revision int64) {
	if _, ok := s.keys[key]; !ok {
		return
	}
	delete(s.keys, key)
	s.revision = revision
	deleted := kvstore.Event{Kind: kvstore.EventDelete, Key: key, Revision: revision}
	s.history = append(s.history, memoryEvent{Event: deleted})
}

func (s *memoryStore) notify() {
	close(s.changed)
	s.changed = make(chan struct{})
}

func (s *memoryStore) recoverClients() {
	for _, m := range s.clients {
		if !m.disconnected {
			m.recover()
		}
	}
	s.notify()
}

// Move implements Store. It is a no-op.
func (m *Memory) Move([]string) error { return nil }
