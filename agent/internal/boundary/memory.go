// Package boundary has the parts of causeway.io/only-clusters that go beyond one
// Service's targets: the boundaries of the previous agent, routes from one Service
// to another, and problems for status.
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
		namespace, name, _ := strings.Cut(key, "/")
		m.inherited[lb.Name{Namespace: namespace, Name: name}] = selector
	}
	m.inUse = maps.Clone(m.inherited)
	return nil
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
	if m.localIsCurrent && view.Of(view.Self) != nil {
		return declared
	}
	return declared.And(m.inherited[name])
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
	return slices.Collect(maps.Keys(m.inUse))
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
