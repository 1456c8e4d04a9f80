package agent

import (
	"context"
	"errors"
	"iter"
	"maps"
	"net/netip"
	"time"

	"causeway/clustermesh/reconcile"
	"causeway/identity"
	"causeway/internal/wait"
	"causeway/lb"
)

// simMap is one agent's view of a map in a simKernel, and a reconciler's target.
type simMap[K comparable, T any] struct {
	kernel  *simKernel
	entries map[K]T
	key     func(T) K
	owner   func(T) identity.ClusterID
	// replaced, if not nil, reports whether an entry has become another row's.
	replaced func(entry, deleted T) bool
	// updated has the keys that this agent has written. Other entries are inherited.
	updated map[K]bool
}

// write spares the maps that no fact depends on the cost of evaluating the policies.
func (m *simMap[K, T]) write(change func()) error {
	switch any(m.entries).(type) {
	case map[lb.FrontendKey]lb.Frontend, map[lb.TargetKey]lb.Target:
		return m.kernel.write(change)
	}
	m.kernel.traffic.change(change)
	return nil
}

func (m *simMap[K, T]) Update(_ context.Context, object T) error {
	return m.write(func() {
		if m.updated == nil {
			m.updated = map[K]bool{}
		}
		m.entries[m.key(object)] = object
		m.updated[m.key(object)] = true
		m.kernel.trace("wrote", object)
	})
}

func (m *simMap[K, T]) Delete(_ context.Context, object T) error {
	return m.write(func() {
		if key := m.key(object); m.replaced == nil || !m.replaced(m.entries[key], object) {
			delete(m.entries, key)
			m.kernel.trace("deleted", object)
		}
	})
}

func (m *simMap[K, T]) Prune(_ context.Context, desired iter.Seq[T], synced func(identity.ClusterID) bool) error {
	keep := map[K]bool{}
	for object := range desired {
		keep[m.key(object)] = true
	}
	return m.write(func() {
		maps.DeleteFunc(m.entries, func(key K, object T) bool { return !keep[key] && synced(m.owner(object)) })
	})
}

func (m *simMap[K, T]) inherits(match func(T) bool) bool {
	m.kernel.mu.Lock()
	defer m.kernel.mu.Unlock()
	for key, object := range m.entries {
		if !m.updated[key] && match(object) {
			return true
		}
	}
	return false
}

func (m *simMap[K, T]) HasInherited(synced func(identity.ClusterID) bool) bool {
	return m.inherits(func(object T) bool { return synced(m.owner(object)) })
}

// simAddresses stands in for datapath.AddressMap.
type simAddresses struct {
	*simMap[netip.Prefix, identity.Address]
}

func (m simAddresses) UpdateAll(addresses iter.Seq[identity.Address]) (err error) {
	for a := range addresses {
		err = errors.Join(err, m.Update(context.Background(), a))
	}
	return err
}

func (m simAddresses) Inherits(p netip.Prefix) bool {
	return m.inherits(func(a identity.Address) bool { return a.Prefix == p })
}

func (m simAddresses) Displaces(p netip.Prefix, next identity.Number) bool {
	m.kernel.mu.Lock()
	defer m.kernel.mu.Unlock()
	present := m.entries[p].Identity
	return !present.Reserved() && present != next
}

func (m simAddresses) Has(p netip.Prefix) bool {
	m.kernel.mu.Lock()
	defer m.kernel.mu.Unlock()
	_, has := m.entries[p]
	return has
}

func (m simAddresses) HasOnlyCIDR(ip netip.Addr) bool {
	m.kernel.mu.Lock()
	defer m.kernel.mu.Unlock()
	entry, known := m.kernel.lookUp(ip)
	return known && !entry.Prefix.IsSingleIP() && !entry.Local
}

// simTargets stands in for datapath.TargetMap.
type simTargets struct {
	*simMap[lb.TargetKey, lb.Target]
}

func (m simTargets) Has(t lb.Target) bool {
	m.kernel.mu.Lock()
	defer m.kernel.mu.Unlock()
	_, has := m.entries[t.TargetKey]
	return has
}

func (m simTargets) InheritedAt(ip netip.Addr) bool {
	return m.inherits(func(t lb.Target) bool { return t.Address == ip })
}

func (m simTargets) InheritedIn(cidr netip.Prefix) (ips []netip.Addr) {
	m.inherits(func(t lb.Target) bool {
		if cidr.Contains(t.Address) {
			ips = append(ips, t.Address)
		}
		return false
	})
	return ips
}

func (m simTargets) DropInherited(ip netip.Addr) error {
	return m.write(func() {
		maps.DeleteFunc(m.entries, func(key lb.TargetKey, _ lb.Target) bool { return key.Address == ip && !m.updated[key] })
	})
}

// trace logs the writes that decide where a connection goes.
func (k *simKernel) trace(what string, object any) {
	switch o := object.(type) {
	case identity.Address:
		k.log.Info(what, "address", o.Prefix, "pod", o.Endpoint, "identity", o.Identity)
	case identity.Endpoint:
		k.log.Info(what, "endpoint", o.Address, "pod", o.ID(), "identity", o.Identity)
	case lb.Target:
		k.log.Info(what, "target", o.Address, "service", o.Port.Service)
	}
}

func (k *simKernel) tunnelMap() reconcile.Target[identity.Tunnel] {
	return &simMap[netip.Addr, identity.Tunnel]{
		kernel: k, entries: k.tunnels,
		key:   func(t identity.Tunnel) netip.Addr { return t.Address },
		owner: func(t identity.Tunnel) identity.ClusterID { return t.ClusterID },
	}
}

func (k *simKernel) addressMap() simAddresses {
	return simAddresses{&simMap[netip.Prefix, identity.Address]{
		kernel: k, entries: k.addresses,
		key:   func(a identity.Address) netip.Prefix { return a.Prefix },
		owner: func(a identity.Address) identity.ClusterID { return a.ClusterID },
	}}
}

func (k *simKernel) endpointMap() reconcile.Target[identity.Endpoint] {
	return &simMap[netip.Addr, identity.Endpoint]{
		kernel: k, entries: k.endpoints,
		key:      func(ep identity.Endpoint) netip.Addr { return ep.Address },
		owner:    func(ep identity.Endpoint) identity.ClusterID { return ep.Identity.Cluster() },
		replaced: func(entry, deleted identity.Endpoint) bool { return entry.IfIndex != deleted.IfIndex },
	}
}

// simFrontends stands in for datapath.FrontendMap.
type simFrontends struct {
	*simMap[lb.FrontendKey, lb.Frontend]
	targets simTargets
}

// Update removes the excluded targets of the previous agent, to which other frontends lead too.
func (m simFrontends) Update(ctx context.Context, f lb.Frontend) error {
	if f.Excluded != "" {
		_ = m.targets.write(func() { // It cannot fail.
			maps.DeleteFunc(m.targets.entries, func(key lb.TargetKey, t lb.Target) bool {
				return t.Port == f.ServicePort && f.Excluded.Has(t.ClusterID) && !m.targets.updated[key]
			})
		})
	}
	return m.simMap.Update(ctx, f)
}

func (k *simKernel) frontendMap(targets simTargets) simFrontends {
	frontends := &simMap[lb.FrontendKey, lb.Frontend]{
		kernel: k, entries: k.frontends,
		key:   func(f lb.Frontend) lb.FrontendKey { return f.FrontendKey },
		owner: func(f lb.Frontend) identity.ClusterID { return identity.ClusterID(f.ClusterID) },
	}
	return simFrontends{frontends, targets}
}

func (k *simKernel) targetMap() simTargets {
	return simTargets{&simMap[lb.TargetKey, lb.Target]{
		kernel: k, entries: k.targets,
		key:   func(t lb.Target) lb.TargetKey { return t.TargetKey },
		owner: func(t lb.Target) identity.ClusterID { return identity.ClusterID(t.ClusterID) },
	}}
}

// slowWriteTime lets the other reconcilers overtake a slow one, which still settles
// within the time of a command.
const slowWriteTime = 20 * time.Millisecond

// simSlow delays a target's writes while it is its machine's slow one.
type simSlow[T any] struct {
	reconcile.Target[T]
	machine *simMachine
	name    string
}

func maySlow[T any](m *simMachine, name string, target reconcile.Target[T]) simSlow[T] {
	return simSlow[T]{target, m, name}
}

// delay fails if the agent is killed meanwhile.
func (s simSlow[T]) delay(ctx context.Context) error {
	if s.machine.slow.Load() == s.name {
		wait.Sleep(ctx, slowWriteTime)
	}
	return ctx.Err()
}

func (s simSlow[T]) Update(ctx context.Context, object T) error {
	if err := s.delay(ctx); err != nil {
		return err
	}
	return s.Target.Update(ctx, object)
}

func (s simSlow[T]) Delete(ctx context.Context, object T) error {
	if err := s.delay(ctx); err != nil {
		return err
	}
	return s.Target.Delete(ctx, object)
}

func (s simSlow[T]) Prune(ctx context.Context, desired iter.Seq[T], synced func(identity.ClusterID) bool) error {
	if err := s.delay(ctx); err != nil {
		return err
	}
	return s.Target.Prune(ctx, desired, synced)
}

// batches delays a reconciler's UpdateAll.
func (s simSlow[T]) batches(write func(context.Context, iter.Seq[T]) error) func(context.Context, iter.Seq[T]) error {
	return func(ctx context.Context, objects iter.Seq[T]) error {
		if err := s.delay(ctx); err != nil {
			return err
		}
		return write(ctx, objects)
	}
}
