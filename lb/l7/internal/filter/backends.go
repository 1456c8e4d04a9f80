package filter

import (
	"context"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"causeway/lb"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/routing"
)

// backendStates holds what a route keeps for its backends with Balancing or
// External. It outlives the route's compiled rules, so that a change of the route
// resets no connection, ejection or limit.
type backendStates struct {
	mu      sync.Mutex
	byRoute map[routing.ID]map[stateKey]*backendState
}

// stateKey is equal for the backends of a route that share their state.
type stateKey struct {
	port     routing.ServicePort
	external string
	// balancing lacks its Outliers, which are compared by value.
	balancing   routing.Balancing
	outliers    routing.Outliers
	hasOutliers bool
}

func stateKeyOf(b *routing.Backend) stateKey {
	key := stateKey{port: b.ServicePort, external: b.External}
	if b.Balancing != nil {
		key.balancing = *b.Balancing
	}
	if o := key.balancing.Outliers; o != nil {
		key.balancing.Outliers, key.outliers, key.hasOutliers = nil, *o, true
	}
	return key
}

type backendState struct {
	external *externalName // nil for a Service with endpoints

	mu       sync.Mutex
	variants [2]atomic.Pointer[balance.Port] // IPv4, IPv6
	released bool
}

func hasState(b *routing.Backend) bool { return b.Balancing != nil || b.External != "" }

// set keeps the states of a route, which is nil if it has been deleted.
func (s *backendStates) set(id routing.ID, route *routing.Route, table *balance.Table) {
	s.mu.Lock()
	defer s.mu.Unlock()

	old := s.byRoute[id]
	kept := map[stateKey]*backendState{}
	if route != nil {
		for b := range route.Backends() {
			if key := stateKeyOf(b); hasState(b) && kept[key] == nil {
				kept[key] = old[key]
				if old[key] == nil {
					kept[key] = &backendState{external: newExternalName(b, table)}
				}
			}
		}
	}

	for key, state := range old {
		if kept[key] == nil {
			state.release()
		}
	}

	if s.byRoute == nil {
		s.byRoute = map[routing.ID]map[stateKey]*backendState{}
	}

	s.byRoute[id] = kept
	if len(kept) == 0 {
		delete(s.byRoute, id)
	}
}

// of returns a backend's state, or nil if its route no longer has it.
func (s *backendStates) of(b *backend) *backendState {
	state := b.state.Load()
	if state == nil && b.route != nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		state = s.byRoute[*b.route][stateKeyOf(b.Backend)]
		b.state.Store(state)
	}
	return state
}

func (s *backendState) release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.released = true
	for i := range s.variants {
		if v := s.variants[i].Swap(nil); v != nil {
			v.Release()
		}
	}
}

// variantOf returns the port that applies b to base.
func (s *backendState) variantOf(base *balance.Port, b *routing.Balancing) *balance.Port {
	slot := &s.variants[max(0, slices.Index(families[:], base.Key().Family))]
	if v := slot.Load(); v != nil && v.Base() == base {
		return v
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	old := slot.Load()
	switch {
	case s.released:
		return base
	case old == nil:
	case old.Base() == base:
		return old
	default:
		old.Release() // The Service's port has been replaced.
	}
	v := base.Variant(b)
	slot.Store(v)
	return v
}

// portOf returns the port that serves a backend's requests, or nil.
func (r *request) portOf(b *backend) *balance.Port { return r.conn.portOf(r.ctx, b, r.mayBlock) }

// portOf waits for an external name's addresses only if mayBlock is set.
func (c *Conn) portOf(ctx context.Context, b *backend, mayBlock bool) (port *balance.Port) {
	if b.External == "" {
		port = b.port(c.f.cfg.Table, c.family())
		if port == nil || b.Balancing == nil {
			return port
		}
	}

	state := c.f.backends.of(b)
	if state != nil && state.external != nil && mayBlock && !c.inMesh() {
		port = state.external.current(ctx, c.f)
	}

	if state == nil || port == nil || b.Balancing == nil {
		return port
	}
	return state.variantOf(port, b.Balancing)
}

// prepareBackend completes a rule's backend number i.
func (r *rule) prepareBackend(i int) {
	b := &r.backends[i]
	b.route = &r.Route.ID
	if r.Session != nil || r.Canary != nil {
		b.tag = tagOf(r.Backends, i, r.Canary != nil)
	}

	if b.External == "" {
		return
	}

	r.blocks = true // for DNS
	if b.TLS != nil && b.TLS.Hostname == "" {
		// Servers outside tend to select their certificate by SNI.
		spec := *b.Backend
		tls := *b.TLS
		tls.Hostname, _, _ = net.SplitHostPort(b.External)
		spec.TLS, b.Backend = &tls, &spec
	}
}

// tagOf returns the number by which sessions name a backend. It does not depend on
// the weights or on other Services. A rule may list one Service port several times.
func tagOf(backends []routing.Backend, i int, canary bool) uint32 {
	earlier := 0
	for j := range i {
		if backends[j].ServicePort == backends[i].ServicePort {
			earlier++
		}
	}
	return uint32(balance.Hash(fmt.Appendf(nil, "%s %d %t", backends[i].ServicePort, earlier, canary)))
}

var families = [2]lb.Family{lb.IPv4, lb.IPv6}
