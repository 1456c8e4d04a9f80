package datapath

import (
	"context"
	"errors"
	"iter"

	"causeway/identity"
	"causeway/lb"
)

// TargetMap holds the backends that frontends choose from. It shares state with
// a [FrontendMap]: a port's targets stay in memory until it has a frontend. It
// is safe for concurrent use.
type TargetMap struct{ b *balancer }

// Update makes the target available to new connections, with one slot for each
// of its copies.
func (m *TargetMap) Update(_ context.Context, t lb.Target) error {
	want, err := newTarget(t)
	if err != nil {
		return err
	}

	m.b.mu.Lock()
	defer m.b.mu.Unlock()

	port := m.b.portID(t.Port)
	for ; want.value.Copy < max(1, t.Copies); want.value.Copy++ {
		if err := m.b.setTarget(port, want); err != nil {
			return err
		}
	}
	return m.b.deleteCopies(port, want.value.key())
}

// Delete stops new connections to the target. Existing ones are unaffected.
func (m *TargetMap) Delete(_ context.Context, t lb.Target) error {
	m.b.mu.Lock()
	defer m.b.mu.Unlock()
	return m.b.deleteCopies(m.b.portID(t.Port), targetKey(t))
}

// Has reports whether the target is programmed, by this agent or the previous one.
func (m *TargetMap) Has(t lb.Target) bool {
	m.b.mu.Lock()
	defer m.b.mu.Unlock()
	svc := m.b.services[m.b.portID(t.Port)]
	return svc != nil && svc.backends[targetKey(t)] != nil
}

// HasInherited reports whether a synced cluster has a backend from the previous
// agent that no Update has confirmed.
func (m *TargetMap) HasInherited(synced func(identity.ClusterID) bool) bool {
	m.b.mu.Lock()
	defer m.b.mu.Unlock()

	if len(m.b.inherited) > 0 {
		m.b.inherited = nil // A sync has confirmed most of them.
	}

	for _, svc := range m.b.services {
		for _, slots := range svc.slots {
			for _, be := range slots {
				if !be.wanted && synced(identity.ClusterID(be.value.Owner)) {
					return true
				}
			}
		}
	}
	return false
}

// Prune deletes stale targets of synced clusters.
func (m *TargetMap) Prune(
	_ context.Context, desired iter.Seq[lb.Target], synced func(identity.ClusterID) bool,
) error {
	keep := make(map[portID]map[backendKey]bool)
	var last lb.PortKey
	port := newPortID(last)
	for t := range desired {
		if t.Port != last {
			last, port = t.Port, newPortID(t.Port)
		}
		if keep[port] == nil {
			keep[port] = make(map[backendKey]bool)
		}
		for key := targetKey(t); key.copy < max(1, t.Copies); key.copy++ {
			keep[port][key] = true
		}
	}

	m.b.mu.Lock()
	defer m.b.mu.Unlock()

	var errs []error
	for port, svc := range m.b.services {
		for key, be := range svc.backends {
			if !keep[port][key] && synced(identity.ClusterID(be.value.Owner)) {
				errs = append(errs, m.b.deleteTarget(port, key))
			}
		}
	}
	return errors.Join(errs...)
}

func targetKey(t lb.Target) backendKey {
	return backendKey{address: toIP(t.Address), port: t.Number}
}
