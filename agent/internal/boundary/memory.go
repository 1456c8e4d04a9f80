// Package boundary has the parts of causeway.io/only-clusters that go beyond one
// Service's targets: the boundaries of the previous agent, those that must outlive etcd,
// routes from one Service to another, and problems for status.
//
// It reads the tables, and must not write them.
package boundary

import (
	"encoding/json"
	"maps"
	"slices"
	"strings"
	"sync"

	"causeway/agent/internal/statefile"
	"causeway/lb"
)

// Memory holds the selectors that are in use, and keeps them across a restart. A
// restarted agent may read a peer's backends before its own cluster's Service,
// and would add them to frontends that are still serving.
//
// The zero value saves nothing. It is safe for concurrent use.
type Memory struct {
	mu   sync.Mutex
	file string
	// inherited is from the previous agent, until Release.
	inUse, inherited map[lb.Name]lb.ClusterSelector
	localIsCurrent   bool
	unsaved          bool
	// decided is from Decisions. It may be incomplete if unknown is true.
	decided map[lb.Name]lb.ClusterSelector
	unknown bool
}

// Restore reads the previous agent's selectors. localIsCurrent means that this
// cluster's Services never come from a saved copy, so each replaces its selector.
func (m *Memory) Restore(file string, localIsCurrent bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.file = file
	m.localIsCurrent = localIsCurrent
	m.inherited = map[lb.Name]lb.ClusterSelector{}
	var saved map[string]lb.ClusterSelector
	if _, err := statefile.Load("boundaries.json", file, nil, statefile.JSON(&saved)); err != nil {
		return err
	}
	for key, selector := range saved {
		m.inherited[nameOf(key)] = selector
	}
	m.inUse = maps.Clone(m.inherited)
	return nil
}

func nameOf(key string) lb.Name {
	namespace, name, _ := strings.Cut(key, "/")
	return lb.Name{Namespace: namespace, Name: name}
}

func (m *Memory) setDecided(selectors map[lb.Name]lb.ClusterSelector, unknown bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.decided = selectors
	m.unknown = unknown
}

// Release drops the previous agent's selectors, once the Services are known.
func (m *Memory) Release() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.inherited = nil
}

// Selector returns the selector that applies to a Service.
func (m *Memory) Selector(name lb.Name, view *lb.ServiceView) lb.ClusterSelector {
	declared := lb.SelectorFor(view.Self, view.Declared)
	m.mu.Lock()
	defer m.mu.Unlock()

	switch local := view.Of(view.Self); {
	case local != nil && m.localIsCurrent:
		return declared
	case local == nil && m.unknown && len(view.Declared) > 0:
		return lb.NoClusters
	}
	return declared.And(m.inherited[name]).And(m.decided[name])
}

// Set notes the selector with which a Service was derived.
func (m *Memory) Set(name lb.Name, s lb.ClusterSelector) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.inUse[name] == s {
		return
	}
	if m.inUse == nil {
		m.inUse = map[lb.Name]lb.ClusterSelector{}
	}
	m.inUse[name] = s
	m.unsaved = true
	if s == "" {
		delete(m.inUse, name)
	}
}

// Services lists those that have a boundary, in any order.
func (m *Memory) Services() []lb.Name {
	m.mu.Lock()
	defer m.mu.Unlock()

	names := slices.Collect(maps.Keys(m.inUse))
	for name := range m.decided {
		if m.inUse[name] == "" {
			names = append(names, name)
		}
	}
	return names
}

// Save writes any changes.
func (m *Memory) Save() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.unsaved || m.file == "" {
		return
	}
	saved := map[string]lb.ClusterSelector{}
	for name, selector := range m.inUse {
		saved[name.String()] = selector
	}
	data, _ := json.Marshal(saved)   // strings always marshal
	_ = statefile.Save(m.file, data) // a failure is retried, and shown in status
	m.unsaved = false
}
