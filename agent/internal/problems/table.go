// Package problems has the agent's one table of what is wrong with its node.
//
// Each feature registers checks with the [Table], and the local API reads it for every
// status. Checks run only then, so a problem that depends on the time or on live state is
// never stale, and an idle agent does no work for them. The other files have the rules
// that belong to no feature, because they judge the shared tables or the status itself.
package problems

import (
	"cmp"
	"slices"
	"sync"

	"causeway/internal/problem"
	"causeway/observe/api"
)

// A Check returns what is wrong now. It may be called concurrently.
type Check = func() problem.List

// A Section is a check that has the status. It may read what earlier places have written
// there, and add the state that it examines. State and problems then describe the same
// moment, and what is costly to read is read once.
type Section = func(*api.Status) problem.List

// Place is where a check's problems appear in the status. Causes come before what may
// follow from them, and the checks of one place keep the order of their registration.
type Place int

// The places, in order.
const (
	versions Place = iota
	paths
	Neighbors
	Drops
	Stores
	peers
	bpfMaps
	Resources
	rows
	Encryption
	Proxies
	Network
	features
	impairments
	Delegations
	EtcdMembers
	HostServices
	serviceRules
	degradations
	Limitations
	mismatches
	Forwarders
	Names

	placeCount
)

// Table holds a node's checks. It depends on nothing, so every feature can get it at
// construction. The zero value has no checks, and it is safe for concurrent use.
type Table struct {
	mu           sync.Mutex
	entries      []entry
	acknowledged []string

	problemAges ages[problem.Key]
	peerAges    ages[peerState]
}

type entry struct {
	place   Place
	section Section
}

// Register adds a feature's checks.
func (t *Table) Register(checks ...Check) {
	for _, check := range checks {
		t.RegisterAt(features, check)
	}
}

// RegisterAt adds a check whose problems come before or after those of the features.
func (t *Table) RegisterAt(place Place, check Check) {
	t.RegisterSection(place, func(*api.Status) problem.List { return check() })
}

// RegisterSection is RegisterAt for a check that has the status.
func (t *Table) RegisterSection(place Place, section Section) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.entries = append(t.entries, entry{place: place, section: section})
	slices.SortStableFunc(t.entries, func(a, b entry) int { return cmp.Compare(a.place, b.place) })
}

// Acknowledge sets the IDs of the limitations that do not degrade the node.
func (t *Table) Acknowledge(ids []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.acknowledged = ids
}

// Report runs all checks, and adds their problems and the verdict to a status. This is
// where problems become text.
func (t *Table) Report(s *api.Status) {
	t.mu.Lock()
	entries := slices.Clone(t.entries)
	acknowledged := t.acknowledged
	t.mu.Unlock()

	found := evaluate(entries, s)
	t.date(found)

	for _, p := range found {
		shown := api.ProblemOf(p)
		switch {
		case !problem.KindOf(p.ID).Limitation:
			s.AddProblems(shown)
		case slices.Contains(acknowledged, p.ID):
			s.Acknowledged = append(s.Acknowledged, shown)
		default:
			shown.Degraded = true
			shown.Message += "; or acknowledge this limitation"
			s.AddProblems(shown)
		}
	}
	s.OK = len(s.Problems) == 0
}

// evaluate returns the problems of all entries, in the order of their places.
func evaluate(entries []entry, s *api.Status) problem.List {
	var found [placeCount]problem.List
	for _, e := range entries {
		for _, p := range e.section(s) {
			place := e.place
			if place == features && (p.Degraded || problem.KindOf(p.ID).Limitation) {
				place = impairments
			}
			found[place] = append(found[place], p)
		}
	}
	return slices.Concat(found[:]...)
}
