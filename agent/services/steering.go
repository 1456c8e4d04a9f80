package services

import (
	"maps"
	"slices"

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
}

// steered is the state of one such service.
type steered struct {
	// counts is lb.ServiceView.Counts.
	counts map[lb.PortKey][]lb.Candidate
}

func newSteering(tables *table.Tables) *steering {
	return &steering{tables: tables, services: map[lb.Name]*steered{}, changed: map[lb.Name]struct{}{}}
}

// track starts or stops counting a service's targets; see lb.Resolution.Counted.
func (s *steering) track(txn statedb.WriteTxn, name lb.Name, preference *lb.Preference) {
	if preference == nil {
		delete(s.services, name)
		return
	}
	if s.services[name] == nil {
		s.services[name] = &steered{counts: map[lb.PortKey][]lb.Candidate{}}
		for t := range s.tables.EachTargetOf(txn, name) {
			s.count(&t, 1)
		}
	}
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
	if service.counts[t.Port] = all; len(all) == 0 {
		delete(service.counts, t.Port)
	}
	s.changed[t.Port.Service] = struct{}{}
}

// describe adds a service's state to its view.
func (s *steering) describe(name lb.Name, view *lb.ServiceView) {
	if service := s.services[name]; service != nil {
		view.Counts = service.counts
	}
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
	for _, name := range slices.Collect(maps.Keys(b.steering.changed)) {
		if _, dirty := b.dirty[name]; dirty {
			continue
		}
		if err := b.syncFrontendsAndRoutes(txn, name, b.views.fullView(txn, name)); err != nil {
			return err
		}
		delete(b.steering.changed, name)
	}
	return nil
}
