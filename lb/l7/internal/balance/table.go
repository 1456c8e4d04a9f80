package balance

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb"
	"causeway/lb/l7/state"
)

// Table holds the L7 ports of the desired state. Frontends are looked up per
// connection, never per request. It is safe for concurrent use.
type Table struct {
	mu        sync.RWMutex
	now       func() time.Time
	elapsed   func() time.Duration // cheaper than now
	random    func() uint64
	node      state.Self
	frontends map[netip.AddrPort]versioned[lb.Frontend]
	services  map[lb.PortKey]*service
	clients   map[netip.Addr]versioned[*Pod]
	// hidden has the clusters that each client identity is hidden from, or is nil.
	hidden atomic.Pointer[map[uint32][]string]
	// silences is nil while every place answers.
	silences atomic.Pointer[silences]
	// rtts holds the clusters' RTTs.
	rtts map[string]versioned[time.Duration]
	// lastRTTs maps cluster names to their last known RTTs. Unlike rtts, it
	// outlasts an agent's restart, after which the RTTs are unknown for a while.
	lastRTTs sync.Map
	// generation counts the full syncs that have started. When one completes,
	// entries of older generations are deleted.
	generation int
	synced     bool
	change     chan struct{}

	tickMu  sync.Mutex // the innermost lock
	ticking []*Port
}

// versioned is a state entry, with the generation that last set it.
type versioned[T any] struct {
	value      T
	generation int
}

// service holds a port's route and targets, which may arrive in either order.
type service struct {
	route   *versioned[*lb.Route]
	targets map[netip.AddrPort]versioned[*lb.Target]
	live    *Port // nil without a route
}

// NewTable returns an empty table.
func NewTable() *Table {
	start := time.Now()
	return &Table{
		now: time.Now, elapsed: func() time.Duration { return time.Since(start) },
		random:    rand.Uint64,
		frontends: map[netip.AddrPort]versioned[lb.Frontend]{}, services: map[lb.PortKey]*service{},
		clients: map[netip.Addr]versioned[*Pod]{}, rtts: map[string]versioned[time.Duration]{},
		change: make(chan struct{}),
	}
}

// Apply applies updates in order.
func (t *Table) Apply(updates []state.Update) {
	t.mu.Lock()
	defer t.mu.Unlock()

	// A port is rebuilt once per batch, however many of its targets change.
	touched := map[*Port]struct{}{}
	for i := range updates {
		t.applyUpdate(&updates[i], touched)
	}

	for p := range touched {
		p.rebuild()
	}

	if slices.ContainsFunc(updates, changesClients) {
		t.indexHidden()
	}

	// Wake everything that waits for a change.
	close(t.change)
	t.change = make(chan struct{})
}

// applyUpdate applies one update, and adds the ports that it changes to touched.
func (t *Table) applyUpdate(u *state.Update, touched map[*Port]struct{}) {
	switch {
	case u.Reset:
		t.generation++
	case u.Synced:
		t.pruneStale(touched)
		t.synced = true
	case u.Self != nil:
		t.node = *u.Self
		t.touchAll(touched)
	case u.Frontend != nil:
		t.frontends[netip.AddrPortFrom(u.Frontend.Address,
			u.Frontend.Port)] = versioned[lb.Frontend]{*u.Frontend, t.generation}
	case u.FrontendGone != nil:
		delete(t.frontends, netip.AddrPortFrom(u.FrontendGone.Address, u.FrontendGone.Port))
	case u.Route != nil:
		t.putRoute(u.Route, touched)
		t.dropExcluded(u.Route, touched)
	case u.RouteGone != nil:
		t.dropRoute(*u.RouteGone)
	case u.Target != nil:
		t.putTarget(u.Target, touched)
	case u.TargetGone != nil:
		t.dropTarget(*u.TargetGone, touched)
	case u.Client != nil:
		pod := t.clients[u.Client.Address].value
		if pod == nil || pod.Load().Endpoint != u.Client.Endpoint {
			pod = new(Pod)
		}
		pod.Store(u.Client)
		t.clients[u.Client.Address] = versioned[*Pod]{pod, t.generation}
	case u.ClientGone != nil:
		delete(t.clients, *u.ClientGone)
	case u.Cluster != nil:
		t.rtts[u.Cluster.Name] = versioned[time.Duration]{u.Cluster.RTT, t.generation}
		if u.Cluster.RTT > 0 {
			t.lastRTTs.Store(u.Cluster.Name, u.Cluster.RTT)
		}
		t.touchNearest(touched)
	}
}

func (t *Table) service(key lb.PortKey) *service {
	s := t.services[key]
	if s == nil {
		s = &service{targets: map[netip.AddrPort]versioned[*lb.Target]{}}
		t.services[key] = s
	}
	return s
}

func (t *Table) putRoute(r *lb.Route, touched map[*Port]struct{}) {
	s := t.service(r.Port)
	s.route = &versioned[*lb.Route]{r, t.generation}
	if s.live == nil {
		s.live = newPort(t, r)
		for _, target := range s.targets {
			s.live.put(target.value, !t.synced)
		}
	}
	s.live.current.Store(r)
	touched[s.live] = struct{}{}
}

// dropRoute removes a port. Its in-flight requests continue with the existing
// endpoints.
func (t *Table) dropRoute(key lb.PortKey) {
	s := t.services[key]
	if s == nil || s.route == nil {
		return
	}
	close(s.live.gone)
	s.route = nil
	s.live = nil
	t.dropIfEmpty(key, s)
}

func (t *Table) putTarget(target *lb.Target, touched map[*Port]struct{}) {
	s := t.service(target.Port)
	s.targets[addressOf(target.TargetKey)] = versioned[*lb.Target]{target, t.generation}
	if s.live != nil {
		s.live.put(target, !t.synced)
		touched[s.live] = struct{}{}
	}
}

func (t *Table) dropTarget(key lb.TargetKey, touched map[*Port]struct{}) {
	s := t.services[key.Port]
	if s == nil {
		return
	}
	delete(s.targets, addressOf(key))
	if s.live != nil {
		s.live.drop(key)
		touched[s.live] = struct{}{}
	}
	t.dropIfEmpty(key.Port, s)
}

func (t *Table) dropIfEmpty(key lb.PortKey, s *service) {
	if s.route == nil && len(s.targets) == 0 {
		delete(t.services, key)
	}
}

// pruneStale deletes the entries that the completed sync did not include.
func (t *Table) pruneStale(touched map[*Port]struct{}) {
	for key, s := range t.services {
		for _, target := range s.targets {
			if target.generation != t.generation {
				t.dropTarget(target.value.TargetKey, touched)
			}
		}
		if s.route != nil && s.route.generation != t.generation {
			t.dropRoute(key)
		}
	}

	deleteStale(t.frontends, t.generation)
	deleteStale(t.clients, t.generation)
	deleteStale(t.rtts, t.generation)
}

func deleteStale[K comparable, V any](m map[K]versioned[V], generation int) {
	for k, v := range m {
		if v.generation != generation {
			delete(m, k)
		}
	}
}

func (t *Table) touchAll(touched map[*Port]struct{}) {
	for _, s := range t.services {
		if s.live != nil {
			touched[s.live] = struct{}{}
		}
	}
}

// touchNearest marks the ports that depend on RTTs.
func (t *Table) touchNearest(touched map[*Port]struct{}) {
	for _, s := range t.services {
		if s.live != nil && s.live.followsRTT() {
			touched[s.live] = struct{}{}
		}
	}
}

// Tick expires ejections, advances slow start and refills retry budgets. Call
// it about ten times per second.
func (t *Table) Tick(now time.Time) {
	t.tickMu.Lock()
	ports := t.ticking
	t.ticking = nil
	t.tickMu.Unlock()

	for _, p := range ports {
		if p.tick(now) {
			t.mu.RLock()
			p.rebuild()
			t.mu.RUnlock()
		}
		// Cleared first, so that a change during the check adds the port again.
		p.ticking.Store(false)
		if !p.isStable() {
			p.needTicks()
		}
	}
}

// Frontend returns the port behind an address that clients connect to.
func (t *Table) Frontend(a netip.AddrPort) (*Port, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	f, ok := t.frontends[a]
	if !ok {
		return nil, false
	}
	s := t.services[f.value.ServicePort]
	if s == nil || s.live == nil {
		return nil, false
	}
	return s.live, true
}

// Port returns the port with the given key.
func (t *Table) Port(key lb.PortKey) (*Port, bool) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	s := t.services[key]
	if s == nil || s.live == nil {
		return nil, false
	}
	return s.live, true
}

// Ports returns all ports, sorted by name.
func (t *Table) Ports() []*Port { return t.portsWith(func(*lb.Route) bool { return true }) }

// CheckedPorts returns the ports that have an active health check, sorted by name.
func (t *Table) CheckedPorts() []*Port {
	return t.portsWith(func(r *lb.Route) bool { return r.Options.Health.Kind != lb.HealthNone })
}

func (t *Table) portsWith(wanted func(*lb.Route) bool) []*Port {
	t.mu.RLock()
	defer t.mu.RUnlock()
	var list []*Port
	for _, s := range t.services {
		if s.live != nil && wanted(s.route.value) {
			list = append(list, s.live)
		}
	}
	slices.SortFunc(list, func(a, b *Port) int {
		return cmp.Compare(a.key.String(), b.key.String())
	})
	return list
}

// Changed returns a channel that is closed at the next change of frontends or ports.
func (t *Table) Changed() <-chan struct{} {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.change
}

// Self returns the local node's state.
func (t *Table) Self() state.Self {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.node
}

// Client returns the local pod with address a, or a client with the host
// identity if there is none.
func (t *Table) Client(a netip.Addr) state.Client {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if c, ok := t.clients[a]; ok {
		return *c.value.Load()
	}
	return state.Client{Address: a, Identity: t.node.HostIdentity}
}

// Pod points to the current state of a local pod, whose identity changes with
// its labels.
type Pod = atomic.Pointer[state.Client]

// Pod returns the local pod with address a, or nil.
func (t *Table) Pod(a netip.Addr) *Pod {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return t.clients[a].value
}
