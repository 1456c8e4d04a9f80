package filter

import (
	"sync"

	"causeway/lb/l7/internal/balance"
	"causeway/lb/routing"
)

// restrictions tracks the Service ports whose rows have an access control.
type restrictions struct {
	byRoute map[routing.ID][]routing.ServicePort // only for Apply

	mu    sync.RWMutex
	ports map[routing.ServicePort]int
}

// apply must follow the index, so that a restricted port's row is in effect.
func (s *restrictions) apply(c routing.Change) {
	key := c.Key()
	if key.Table != routing.Routes {
		return
	}

	var ports []routing.ServicePort
	if c.Route != nil {
		ports = c.Route.RestrictedPorts()
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	for _, p := range s.byRoute[key.ID] {
		s.ports[p]--
		if s.ports[p] == 0 {
			delete(s.ports, p)
		}
	}

	delete(s.byRoute, key.ID)
	if len(ports) == 0 {
		return
	}

	if s.byRoute == nil {
		s.byRoute = map[routing.ID][]routing.ServicePort{}
		s.ports = map[routing.ServicePort]int{}
	}

	s.byRoute[key.ID] = ports
	for _, p := range ports {
		s.ports[p]++
	}
}

// Restricts reports whether a port is the parent of a row with an access control.
// Only a router may then serve its clients.
func (f *Filters) Restricts(p *balance.Port) bool {
	f.restrictions.mu.RLock()
	defer f.restrictions.mu.RUnlock()
	return f.restrictions.ports[servicePort(p)] > 0
}
