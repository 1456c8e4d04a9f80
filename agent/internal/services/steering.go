package services

import (
	"hash/maphash"
	"maps"
	"slices"
	"time"

	"github.com/cilium/statedb"

	"causeway/clustermesh/table"
	"causeway/lb"
)

// steering counts targets by cluster, for the services whose choice of clusters
// depends on those numbers. One target's change visits no other.
type steering struct {
	tables   *table.Tables
	services map[lb.Name]*steered
	// changed holds the services whose frontends and routes are out of date.
	changed map[lb.Name]struct{}
	// ramping has the time of the next step of the services' ramps.
	ramping map[lb.Name]time.Time
	// declared has the last seen global declarations, by a hash of their keys.
	declared map[uint64]declaration
	// scoped holds the peers to which only some namespaces are exported.
	scoped map[string]bool
}

// steered is the state of one such service.
type steered struct {
	preference *lb.Preference
	// counts, ramps and subsets are as in lb.ServiceView.
	counts  map[lb.PortKey][]lb.Candidate
	ramps   map[lb.PortKey]map[string]lb.Ramp
	subsets map[lb.PortKey]lb.Subsets
}

// declaration is a service's number of unready pods, and a hash of all else.
type declaration struct {
	unready uint16
	rest    uint64
}

var declarationSeed = maphash.MakeSeed()

func newSteering(tables *table.Tables) *steering {
	return &steering{
		tables: tables, services: map[lb.Name]*steered{}, changed: map[lb.Name]struct{}{},
		ramping: map[lb.Name]time.Time{}, declared: map[uint64]declaration{},
		scoped: map[string]bool{},
	}
}

// onService notes a declaration that has changed, and reports whether its targets
// may differ. They do not if only its number of unready pods does, which changes
// as often as its backends.
func (s *steering) onService(service lb.Service, gone bool) (affectsTargets bool) {
	key := maphash.String(declarationSeed, s.tables.Services.Key(service))
	if gone || !service.CountsUnready() {
		delete(s.declared, key)
		return true
	}

	// Hash the declaration without the count, to tell whether anything else has changed.
	before := s.declared[key]
	now := declaration{unready: service.Unready}
	service.Unready = 0
	now.rest = maphash.Bytes(declarationSeed, lb.EncodeService(service))
	s.declared[key] = now
	if now.rest != before.rest || now == before {
		return true
	}
	s.changed[service.Name] = struct{}{}
	return false
}

func (s *steering) onPeer(p table.Peer, gone bool) {
	scoped := !gone && !p.Scope.Export.All()
	if scoped != s.scoped[p.Name] {
		s.markAll()
	}
	s.scoped[p.Name] = true
	if !scoped {
		delete(s.scoped, p.Name)
	}
}

// track starts or stops counting a service's targets; see lb.Resolution.Counted.
func (s *steering) track(txn statedb.WriteTxn, name lb.Name, preference *lb.Preference) {
	if preference == nil {
		if s.services[name] != nil { // Its rows were derived with this state.
			s.changed[name] = struct{}{}
		}
		delete(s.services, name)
		return
	}

	if s.services[name] == nil {
		s.services[name] = &steered{counts: map[lb.PortKey][]lb.Candidate{}}
		for t := range s.tables.EachTargetOf(txn, name) {
			s.count(&t, 1)
		}
	}
	s.services[name].preference = preference
	s.changed[name] = struct{}{}
}

// count adds a target if n is 1, and removes it if n is -1.
func (s *steering) count(t *lb.Target, n int) {
	service := s.services[t.Port.Service]
	if service == nil || !t.Port.Whole() {
		return
	}
	all := service.counts[t.Port]
	lb.CandidateOf(&all, t).Count(t, tierOf(*t) == tierReady, n)
	all = slices.DeleteFunc(all, func(c lb.Candidate) bool { return c.Total == 0 })
	service.counts[t.Port] = all
	if len(all) == 0 {
		delete(service.counts, t.Port)
	}
	s.changed[t.Port.Service] = struct{}{}
}

// describe adds a service's state to its view.
func (s *steering) describe(name lb.Name, view *lb.ServiceView) {
	if service := s.services[name]; service != nil {
		view.Counts = service.counts
		view.Ramps = service.ramps
		view.Subsets = service.subsets
	}
}

// advanceRamps updates the ramps of a service, also in its view. The first clusters
// that serve a port start at their capacity, as all do after the agent's restart.
func (s *steering) advanceRamps(name lb.Name, view *lb.ServiceView, now time.Time) {
	delete(s.ramping, name)
	service := s.services[name]
	if service == nil {
		return
	}

	before := service.ramps
	service.ramps = map[lb.PortKey]map[string]lb.Ramp{}
	view.Ramps = service.ramps
	if view.Syncing || !service.preference.Spills() {
		return
	}

	for port := range service.counts {
		ramps := map[string]lb.Ramp{}
		for _, c := range view.Candidates(port) {
			if c.Ready == 0 {
				continue
			}
			ramp, served := before[port][c.Cluster]
			if !served && len(before[port]) > 0 {
				ramp = ramp.Advance(0, now)
			}
			ramp = ramp.Advance(service.preference.Capacity(c.Ready, c.Total), now)
			ramps[c.Cluster] = ramp
			if ramp.Withheld > 0 {
				s.ramping[name] = earlier(s.ramping[name], ramp.Next)
			}
		}
		service.ramps[port] = ramps
	}
}

// selectSubsets updates a service's subsets, and reports whether they have changed.
func (s *steering) selectSubsets(name lb.Name, view *lb.ServiceView) bool {
	service := s.services[name]
	if service == nil {
		return false
	}
	before := service.subsets
	service.subsets = map[lb.PortKey]lb.Subsets{}
	for port := range service.counts {
		if subsets := lb.Decide(*service.preference, view.Candidates(port)).Subsets(s.scoped); len(subsets) > 0 {
			service.subsets[port] = subsets
		}
	}
	return !maps.EqualFunc(before, service.subsets, maps.Equal)
}

// expire marks the services whose ramps are due as changed.
func (s *steering) expire(now time.Time) {
	for name, at := range s.ramping {
		if !at.After(now) {
			s.changed[name] = struct{}{}
		}
	}
}

// nextRamp returns when to call expire, or the zero time.
func (s *steering) nextRamp() (next time.Time) {
	for _, at := range s.ramping {
		next = earlier(next, at)
	}
	return next
}

// earlier treats the zero time as never.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// markAll marks all services as changed.
func (s *steering) markAll() {
	for name := range s.services {
		s.changed[name] = struct{}{}
	}
}

// applySteering updates the frontends and routes of the changed services. A dirty
// one waits, because its frontends must not come before its targets.
func (b *Deriver) applySteering(txn statedb.WriteTxn) error {
	now := time.Now()
	for _, name := range slices.Collect(maps.Keys(b.steering.changed)) {
		if _, dirty := b.dirty[name]; dirty {
			continue
		}
		if err := b.steer(txn, name, now); err != nil {
			return err
		}
		delete(b.steering.changed, name)
	}
	return nil
}

// steer visits a service's targets only if its subsets change, as when a zone gets
// its first backend. That may count backends which this step was not notified of,
// so it repeats; see applyHintChanges.
func (b *Deriver) steer(txn statedb.WriteTxn, name lb.Name, now time.Time) error {
	for {
		view := b.views.fullView(txn, name)
		b.steering.advanceRamps(name, &view, now)
		if !b.steering.selectSubsets(name, &view) {
			return b.syncFrontendsAndRoutes(txn, name, view)
		}
		if err := b.syncService(txn, name); err != nil {
			return err
		}
	}
}
