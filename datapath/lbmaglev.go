package datapath

import (
	"errors"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	lookup "causeway/datapath/internal/maglev"
)

const (
	maglevEntries = int(bpfMaglevSizeMAGLEV_ENTRIES)
	maglevPages   = int(bpfMaglevSizeMAGLEV_PAGES)
	// maglevDelay is how long changes to a service's backends are collected before
	// its table is rebuilt. Meanwhile the programs skip entries that are unusable.
	maglevDelay = 20 * time.Millisecond
	// maglevRetry is the delay before a failed table write is retried.
	maglevRetry = 5 * time.Second
)

// maglev is the state of a service that uses Maglev. Only the kernel holds the
// table itself.
type maglev struct {
	frontends map[frontendID]struct{}
	affinity  uint8
	// rebuild is set while the table is out of date.
	rebuild *time.Timer
	// crowdedOut is set while the map has no room for the table.
	crowdedOut bool
}

func (f bpfFrontend) maglev() bool { return f.Algorithm == uint8(bpfAlgorithmALGORITHM_MAGLEV) }

// maglevTables maintains the Maglev tables of the services that have one.
type maglevTables struct {
	// mu is the balancer's lock, because a rebuild reads the service's backends
	// and split. Callers hold it unless noted; the rebuild timers take it.
	mu        *sync.Mutex
	pages     *table[bpfSlotKey, bpfMaglevPage]
	splits    *splitTables
	byService map[uint32]*maglev
	// crowdedOut counts the tables for which the map has no room. It is read without mu.
	crowdedOut atomic.Int64
	// rebuilding is taken before mu. A dead node can outdate every table, and its
	// remaining backends must not wait for mu behind all of those rebuilds.
	rebuilding sync.Mutex
}

// addFrontend makes a frontend a user of the service's table, which is up to
// date on return.
func (t *maglevTables) addFrontend(key frontendID, svc *service, affinity uint8) error {
	m, exists := t.byService[svc.id]
	if !exists {
		m = &maglev{frontends: map[frontendID]struct{}{}}
		t.byService[svc.id] = m
	}
	m.frontends[key] = struct{}{}
	if exists && m.rebuild == nil && m.affinity == affinity {
		return nil
	}
	m.affinity = affinity
	return t.write(svc, m)
}

// removeFrontend deletes a service's table when its last frontend is removed.
func (t *maglevTables) removeFrontend(key frontendID, service uint32) error {
	m := t.byService[service]
	if m == nil {
		return nil
	}
	delete(m.frontends, key)
	if len(m.frontends) > 0 {
		return nil
	}
	return t.drop(service)
}

func (t *maglevTables) drop(service uint32) error {
	m := t.byService[service]
	if m == nil {
		return nil
	}
	m.cancel()
	t.setCrowdedOut(m, false)
	delete(t.byService, service)
	return t.deletePages(service)
}

func (t *maglevTables) setCrowdedOut(m *maglev, crowdedOut bool) {
	switch {
	case crowdedOut && !m.crowdedOut:
		t.crowdedOut.Add(1)
	case !crowdedOut && m.crowdedOut:
		t.crowdedOut.Add(-1)
	}
	m.crowdedOut = crowdedOut
}

func (t *maglevTables) deletePages(service uint32) error {
	var errs []error
	for page := range maglevPages {
		errs = append(errs, t.pages.del(slotKey(service, 0, page)))
	}
	return errors.Join(errs...)
}

func (m *maglev) cancel() {
	if m.rebuild != nil {
		m.rebuild.Stop()
		m.rebuild = nil
	}
}

// stop cancels the pending rebuilds before the maps are closed. It takes mu.
func (t *maglevTables) stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.byService {
		m.cancel()
	}
}

// invalidate schedules a rebuild if the service uses Maglev. A dead cluster's
// backends change one at a time, and must not cause a rebuild each.
func (t *maglevTables) invalidate(svc *service) {
	if m := t.byService[svc.id]; m != nil && m.rebuild == nil {
		t.schedule(svc, m, maglevDelay)
	}
}

func (t *maglevTables) schedule(svc *service, m *maglev, after time.Duration) {
	var timer *time.Timer
	timer = time.AfterFunc(after, func() {
		t.rebuilding.Lock()
		defer t.rebuilding.Unlock()
		t.mu.Lock()
		defer t.mu.Unlock()
		if m.rebuild == timer {
			_ = t.write(svc, m) // It retries a failure.
		}
	})
	m.rebuild = timer
}

// write rebuilds a table. If it does not fit, the service has none, and its
// backends are chosen at random. That is no error, because its frontends work:
// [FrontendMap.MaglevShortage] reports it.
func (t *maglevTables) write(svc *service, m *maglev) error {
	m.cancel()
	groups := maglevGroups(svc, t.splits.of(svc), m.affinity)
	if !offersChoice(groups) {
		t.setCrowdedOut(m, false)
		return t.deletePages(svc.id)
	}

	if m.crowdedOut {
		// Building a table only to discard it would make every retry expensive. The
		// programs treat an empty page like a missing one.
		if err := t.pages.write(slotKey(svc.id, 0, 0), bpfMaglevPage{}); err != nil {
			t.schedule(svc, m, maglevRetry)
			return unlessFull(err)
		}
	}

	err := t.writePages(svc.id, lookup.Table(maglevEntries, groups))
	t.setCrowdedOut(m, isFull(err))
	if err != nil {
		t.schedule(svc, m, maglevRetry)
		return errors.Join(unlessFull(err), t.deletePages(svc.id))
	}
	return nil
}

func (t *maglevTables) writePages(service uint32, table []uint32) error {
	for i := range maglevPages {
		var page bpfMaglevPage
		table = table[copy(page.Backends[:], table):]
		if err := t.pages.put(slotKey(service, 0, i), page); err != nil {
			return err
		}
	}
	return nil
}

func unlessFull(err error) error {
	if isFull(err) {
		return nil
	}
	return err
}

// offersChoice reports whether there are several backends. Otherwise a random choice
// has the same result without a table, which matters if every Service uses Maglev.
func offersChoice(groups []lookup.Group) bool {
	backends := 0
	for _, g := range groups {
		backends += len(g.Backends)
	}
	return backends > 1
}

// maglevGroups returns the backends that a random choice could select, grouped
// by the clusters of the split, which may be nil.
func maglevGroups(svc *service, s *split, affinity uint8) []lookup.Group {
	candidates := s.candidates()
	weighted := make([]lookup.Group, max(1, len(candidates)))
	weighted[0].Weight = 1
	var position [256]int // by cluster ID, from 1
	for i, c := range candidates {
		weighted[i].Weight = max(1, c.weight)
		position[c.owner] = i + 1
	}

	for _, slots := range svc.preferred(affinity) {
		for _, be := range slots {
			at := position[be.value.Owner] - 1
			if len(candidates) == 0 {
				at = 0
			}
			if key := be.value.key(); at >= 0 {
				weighted[at].Backends = append(weighted[at].Backends, lookup.Backend{
					Address: netip.AddrPortFrom(key.address.addr(), key.port), ID: be.id,
				})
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

// restore adopts the tables that frontends use, and deletes the others. It
// schedules a rebuild of each, because the previous agent may have stopped
// before one. It takes mu.
func (t *maglevTables) restore(
	frontends map[frontendID]bpfFrontend, services map[uint32]*service,
) (err error) {
	for key, f := range frontends {
		if !f.maglev() || services[f.Service] == nil {
			continue
		}
		if t.byService[f.Service] == nil {
			t.byService[f.Service] = &maglev{frontends: map[frontendID]struct{}{}, affinity: f.Affinity}
		}
		t.byService[f.Service].frontends[key] = struct{}{}
	}

	var unused []bpfSlotKey
	for key := range t.pages.all(&err) {
		if t.byService[key.Service] == nil {
			unused = append(unused, key)
		}
	}

	errs := []error{err}
	for _, key := range unused {
		errs = append(errs, t.pages.del(key))
	}

	t.mu.Lock() // The timers can fire at once.
	defer t.mu.Unlock()
	for id := range t.byService {
		t.invalidate(services[id])
	}
	return errors.Join(errs...)
}
