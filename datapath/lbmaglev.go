package datapath

import (
	"errors"
	"net/netip"
	"time"

	lookup "causeway/datapath/internal/maglev"
)

const (
	maglevEntries = int(bpfMaglevSizeMAGLEV_ENTRIES)
	maglevPages   = int(bpfMaglevSizeMAGLEV_PAGES)
	// maglevDelay is how long changes to a service's backends are collected before
	// its table is rebuilt. Meanwhile the programs skip entries that are unusable.
	maglevDelay = 20 * time.Millisecond
	// maglevRetry is the time after which a table that could not be written is retried.
	maglevRetry = 5 * time.Second
)

// maglev is the state of a service that has a Maglev table. Only the kernel
// holds the table itself.
type maglev struct {
	frontends map[frontendID]struct{}
	affinity  uint8
	// due is set while the table is out of date.
	due *time.Timer
}

func (f bpfFrontend) maglev() bool { return f.Algorithm == uint8(bpfAlgorithmALGORITHM_MAGLEV) }

// enterMaglev makes a frontend a user of the service's table, which is up to date
// on return.
func (b *balancer) enterMaglev(key frontendID, svc *service, affinity uint8) error {
	m, exists := b.maglevs[svc.id]
	if !exists {
		m = &maglev{frontends: map[frontendID]struct{}{}}
		b.maglevs[svc.id] = m
	}
	m.frontends[key] = struct{}{}
	if exists && m.due == nil && m.affinity == affinity {
		return nil
	}
	m.affinity = affinity
	return b.writeMaglev(svc, m)
}

// leaveMaglev deletes a service's table when its last user leaves.
func (b *balancer) leaveMaglev(key frontendID, service uint32) error {
	m := b.maglevs[service]
	if m == nil {
		return nil
	}
	if delete(m.frontends, key); len(m.frontends) > 0 {
		return nil
	}
	return b.dropMaglev(service)
}

func (b *balancer) dropMaglev(service uint32) error {
	m := b.maglevs[service]
	if m == nil {
		return nil
	}
	m.cancel()
	delete(b.maglevs, service)
	return b.deleteMaglevPages(service)
}

func (b *balancer) deleteMaglevPages(service uint32) error {
	var errs []error
	for page := range maglevPages {
		errs = append(errs, b.maps.maglev.del(slotKey(service, 0, page)))
	}
	return errors.Join(errs...)
}

func (m *maglev) cancel() {
	if m.due != nil {
		m.due.Stop()
		m.due = nil
	}
}

// stopMaglevs cancels the pending rebuilds before the maps are closed. b may be nil.
func (b *balancer) stopMaglevs() {
	if b == nil {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range b.maglevs {
		m.cancel()
	}
}

// maglevChanged schedules a rebuild if the service has a table. A dead cluster's
// backends change one at a time, and must not each pay for one.
func (b *balancer) maglevChanged(svc *service) {
	if m := b.maglevs[svc.id]; m != nil && m.due == nil {
		b.scheduleMaglev(svc, m, maglevDelay)
	}
}

func (b *balancer) scheduleMaglev(svc *service, m *maglev, after time.Duration) {
	var timer *time.Timer
	timer = time.AfterFunc(after, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		if m.due == timer {
			// It is retried. A full map fails the frontend's update too, which reports it.
			_ = b.writeMaglev(svc, m)
		}
	})
	m.due = timer
}

// writeMaglev rebuilds a table. If it does not fit, the service has none, and its
// backends are chosen at random.
func (b *balancer) writeMaglev(svc *service, m *maglev) error {
	m.cancel()
	table := lookup.Table(maglevEntries, b.maglevGroups(svc, m.affinity))
	for i := range maglevPages {
		var page bpfMaglevPage
		table = table[copy(page.Backends[:], table):]
		if err := b.maps.maglev.put(slotKey(svc.id, 0, i), page); err != nil {
			b.scheduleMaglev(svc, m, maglevRetry)
			return errors.Join(err, b.deleteMaglevPages(svc.id))
		}
	}
	return nil
}

// maglevGroups returns the backends that a random choice could select, with the
// clusters' weights.
func (b *balancer) maglevGroups(svc *service, affinity uint8) []lookup.Group {
	candidates := b.splits[svc.id].candidates()
	weighted := make([]lookup.Group, max(1, len(candidates)))
	weighted[0].Weight = 1
	var position [256]int // by cluster ID, from 1
	for i, c := range candidates {
		weighted[i].Weight, position[c.owner] = max(1, c.weight), i+1
	}
	for _, slots := range svc.preferred(affinity) {
		for _, be := range slots {
			at := position[be.value.Owner] - 1
			if len(candidates) == 0 {
				at = 0
			}
			if key := be.value.key(); at >= 0 {
				weighted[at].Backends = append(weighted[at].Backends, lookup.Backend{Address: netip.AddrPortFrom(key.address.addr(), key.port), ID: be.id})
			}
		}
	}
	return weighted
}

// preferred returns the slots among which service_pick_slot chooses.
func (s *service) preferred(affinity uint8) [groups][]*backend {
	const local, remote = bpfBackendGroupGROUP_LOCAL, bpfBackendGroupGROUP_REMOTE
	slots := s.slots
	if s.active != [groups]int{} {
		slots[local], slots[remote] = slots[local][:s.active[local]], slots[remote][:s.active[remote]]
	}
	switch {
	case affinity == uint8(bpfAffinityAFFINITY_LOCAL) && len(slots[local]) > 0:
		slots[remote] = nil
	case affinity == uint8(bpfAffinityAFFINITY_REMOTE) && len(slots[remote]) > 0:
		slots[local] = nil
	}
	return slots
}

// restoreMaglevs adopts the tables that frontends use, and deletes the others.
// The previous agent may have stopped before a rebuild, so all are due.
func (b *balancer) restoreMaglevs() (err error) {
	for key, f := range b.frontends {
		if !f.maglev() || b.byID[f.Service] == nil {
			continue
		}
		if b.maglevs[f.Service] == nil {
			b.maglevs[f.Service] = &maglev{frontends: map[frontendID]struct{}{}, affinity: f.Affinity}
		}
		b.maglevs[f.Service].frontends[key] = struct{}{}
	}
	var unused []bpfSlotKey
	for key := range b.maps.maglev.all(&err) {
		if b.maglevs[key.Service] == nil {
			unused = append(unused, key)
		}
	}
	errs := []error{err}
	for _, key := range unused {
		errs = append(errs, b.maps.maglev.del(key))
	}
	b.mu.Lock() // for the timers
	defer b.mu.Unlock()
	for id := range b.maglevs {
		b.maglevChanged(b.byID[id])
	}
	return errors.Join(errs...)
}
