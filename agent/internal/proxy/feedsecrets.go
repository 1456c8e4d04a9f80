package proxy

import (
	"slices"

	gatewayrows "causeway/agent/internal/gateway/rows"
	"causeway/lb/routing"
)

// meshSecrets limits the pods' proxy to the secret rows that its routes use.
type meshSecrets struct {
	uses  map[routing.ID][]routing.Key // by route
	count map[routing.Key]int
	// touched got their first user, or lost their last, in this round.
	touched []routing.Key
}

// set records the secret rows of a route.
func (m *meshSecrets) set(route routing.ID, keys []routing.Key) {
	if m.uses == nil {
		m.uses = map[routing.ID][]routing.Key{}
		m.count = map[routing.Key]int{}
	}
	for _, key := range keys {
		m.count[key]++
		if m.count[key] == 1 {
			m.touched = append(m.touched, key)
		}
	}
	for _, key := range m.uses[route] {
		m.count[key]--
		if m.count[key] == 0 {
			delete(m.count, key)
			m.touched = append(m.touched, key)
		}
	}
	m.uses[route] = keys
	if len(keys) == 0 {
		delete(m.uses, route)
	}
}

// take ends a round, and returns the rows to send before its routes and after
// them. renewed and expired are the changes of all secret rows.
func (m *meshSecrets) take(
	all *gatewayrows.Certificates, renewed, expired []routing.Change,
) (puts, deletes []routing.Change) {
	unused := func(c routing.Change) bool { return m.count[c.Key()] == 0 }
	puts = slices.DeleteFunc(renewed, unused)
	deletes = slices.DeleteFunc(expired, unused)
	for _, key := range m.touched {
		if m.count[key] == 0 {
			deletes = append(deletes, routing.Change{Gone: &key})
		} else if row, ok := all.Row(key); ok {
			puts = append(puts, row)
		}
	}
	m.touched = nil
	return puts, deletes
}
