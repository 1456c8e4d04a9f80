package fake

import "context"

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
