package fake

import (
	"maps"
	"slices"
	"time"
)

// MemorySnapshot is the contents of a [Memory] at one revision.
type MemorySnapshot struct {
	keys     map[string]memoryKey
	leases   map[int64]bool
	revision int64
}

// Snapshot copies the store, as "etcdctl snapshot save" does.
func (m *Memory) Snapshot() *MemorySnapshot {
	s := m.store
	s.mu.Lock()
	defer s.mu.Unlock()
	return &MemorySnapshot{keys: maps.Clone(s.keys), leases: maps.Clone(s.leases), revision: s.revision}
}

// Restore takes the store back to a snapshot. As in etcd, the snapshot's leases
// start again with their full TTL. Connected clients rewrite their leased keys.
func (m *Memory) Restore(from *MemorySnapshot) {
	s := m.store
	s.mu.Lock()
	defer s.mu.Unlock()

	s.keys = maps.Clone(from.keys)
	s.leases = maps.Clone(from.leases)
	s.revision = from.revision
	s.history = nil
	s.compacted = from.revision
	s.generation++

	for lease := range s.leases {
		s.terms[lease] = leaseTerm{ttl: s.terms[lease].ttl, renewed: time.Now()}
	}
	s.recoverClients()
}

// leaseTerm has no TTL for a session's lease.
type leaseTerm struct {
	ttl     time.Duration
	renewed time.Time
}

// ExpireOverdue renews the leases of connected clients, and deletes the others once
// their TTL has passed. A Memory has no timers, so call it periodically.
func (m *Memory) ExpireOverdue(sessionTTL time.Duration) {
	s := m.store
	s.mu.Lock()
	defer s.mu.Unlock()

	s.clients = slices.DeleteFunc(s.clients, func(c *Memory) bool { return c.closed })
	live := map[int64]bool{}
	for _, c := range s.clients {
		if c.disconnected {
			continue
		}
		live[c.lease] = true
		for lease := range c.holds {
			live[lease] = true
		}
	}

	for lease := range s.leases {
		term := s.terms[lease]
		if term.ttl == 0 {
			term.ttl = sessionTTL
		}
		if live[lease] || term.renewed.IsZero() {
			term.renewed = time.Now()
		}
		s.terms[lease] = term

		if time.Since(term.renewed) >= term.ttl {
			s.revoke(lease)
		}
	}
}

// revoke deletes a lease with its keys. A holder notices even while disconnected,
// because it has not renewed the lease for its TTL either.
func (s *memoryStore) revoke(lease int64) {
	delete(s.leases, lease)
	revision := s.revision + 1
	for _, key := range slices.Sorted(maps.Keys(s.keys)) {
		if s.keys[key].lease == lease {
			s.delete(key, revision)
		}
	}

	for _, c := range s.clients {
		c.dropHold(lease)
	}
	s.notify()
}
