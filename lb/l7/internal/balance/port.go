package balance

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cespare/xxhash/v2"

	"causeway/lb"
	"causeway/lb/l7/internal/balance/internal/habits"
	"causeway/lb/l7/internal/balance/internal/results"
)

// Port is the service port behind a frontend. The same object is used for the
// route's lifetime. Requests read current and plan, which are replaced
// atomically.
type Port struct {
	table   *Table
	key     lb.PortKey
	current atomic.Pointer[lb.Route]
	gone    chan struct{}
	plan    atomic.Pointer[plan]
	next    atomic.Uint64 // position in the plan's sequence
	budget  budget
	ticking atomic.Bool // it is in Table.ticking
	// variant is set if the port follows another, and external if its endpoints
	// are outside the mesh.
	variant  *variant
	external bool
	// failures numbers the failed attempts.
	failures atomic.Uint64
	// A variant uses the results, habits, late and clusters of its base. The tracker's
	// lock comes before mu.
	results results.Tracker
	habits  habits.Table
	late    lateFlag

	mu        sync.Mutex
	endpoints map[netip.AddrPort]*Endpoint
	clusters  map[string]*results.Cluster
	ejected   int
	// byRTT is the current order of clusters by RTT.
	byRTT []string
	// refreshed is when the plan was last rebuilt for slow start.
	refreshed time.Time
	// variants follow this port. Their mu is taken after this one's.
	variants []*Port
	// fastest is set once, before the first plan with least_latency.
	fastest *fastest

	valueCache
}

func newPort(t *Table, r *lb.Route) *Port {
	p := &Port{
		table: t, key: r.Port, gone: make(chan struct{}),
		endpoints: map[netip.AddrPort]*Endpoint{},
	}
	p.current.Store(r)
	p.plan.Store(emptyPlan)
	// Keep proxies that start together from all choosing the same backend first.
	p.next.Store(t.random())
	p.budget.begin(t.now())
	return p
}

// addressOf identifies a target within its port. As a map key it takes a third of
// the memory of the whole key.
func addressOf(key lb.TargetKey) netip.AddrPort { return netip.AddrPortFrom(key.Address, key.Number) }

// put adds or updates a target. first means that it is part of the initial
// sync, so the backend's age is unknown and slow start does not apply.
func (p *Port) put(target *lb.Target, first bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	address := addressOf(target.TargetKey)
	e := p.endpoints[address]
	if e == nil {
		e = p.newEndpoint(address)
		if !first {
			e.since = p.table.now()
		}
		p.endpoints[address] = e
	} else if was := e.row.Load(); was.Quarantined && !target.Quarantined {
		// A backend that leaves quarantine gets a slow start too.
		e.since = p.table.now()
	}
	e.row.Store(target)
	e.cluster.Store(p.clusterResults(target.Cluster))
}

func (p *Port) newEndpoint(address netip.AddrPort) *Endpoint {
	return &Endpoint{
		port: p, address: address, removed: make(chan struct{}), reach: new(reachability),
		history: new(history),
	}
}

func (p *Port) drop(key lb.TargetKey) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if e := p.endpoints[addressOf(key)]; e != nil {
		p.remove(e)
	}
}

// remove deletes an endpoint. mu is held.
func (p *Port) remove(e *Endpoint) {
	delete(p.endpoints, e.address)
	if e.ejectedUntil.Load() != 0 {
		p.ejected--
	}
	close(e.removed)
}

// rebuild recomputes the plan. The caller must hold Table.mu for reading or
// writing.
func (p *Port) rebuild() {
	p.mu.Lock()
	defer p.mu.Unlock()

	all := make([]*Endpoint, 0, len(p.endpoints))
	for _, e := range p.endpoints {
		all = append(all, e)
	}

	// A hash needs the same order in every cluster, and alias IDs differ between them.
	slices.SortFunc(all, func(a, b *Endpoint) int {
		return cmp.Or(a.realAddress().Compare(b.realAddress()), cmp.Compare(a.Target().Cluster, b.Target().Cluster))
	})
	p.byRTT = lb.ByRTT(p.byRTT, clustersOf(all), func(cluster string) time.Duration {
		return p.table.rtts[cluster].value
	})
	plan := newPlan(p.current.Load(), all, p.table.node.Cluster, p.byRTT, p.table.now())
	if plan.algorithm == lb.LeastLatency {
		if p.fastest == nil {
			p.fastest = &fastest{chance: rand.New(rand.NewPCG(p.table.random(), 0))}
		}
		plan.fastest, plan.starting = p.fastest, p.fastest.update(p, plan) || plan.starting
	}

	p.plan.Store(plan)
	if p.ejected > 0 || plan.starting {
		p.needTicks()
	}

	for _, v := range p.variants {
		v.follow(p)
		v.rebuild()
	}
}

// followsRTT reports whether the plan of the port or a variant depends on RTTs.
func (p *Port) followsRTT() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	o := &p.Route().Options
	return o.Affinity == lb.AffinityNearest || o.Algorithm == lb.LeastLatency ||
		slices.ContainsFunc(p.variants, (*Port).followsRTT)
}

// needTicks makes [Table.Tick] visit the port until it has settled. Visiting
// thousands of idle ports would cost a percent of a CPU.
func (p *Port) needTicks() {
	if p.ticking.Load() {
		return
	}
	t := p.table
	t.tickMu.Lock()
	defer t.tickMu.Unlock()
	if !p.ticking.Swap(true) {
		p.budget.last.Store(t.now().UnixNano())
		t.ticking = append(t.ticking, p)
	}
}

// isStable reports whether time no longer changes anything.
func (p *Port) isStable() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ejected == 0 && !p.plan.Load().starting && p.budget.tokens.Load() >= minRetryRate*token
}

// tick advances the port's timers, and reports whether the plan needs a rebuild.
func (p *Port) tick(now time.Time) bool {
	p.budget.tick(now)
	p.mu.Lock()
	defer p.mu.Unlock()

	again := false
	if p.ejected > 0 {
		for _, e := range p.endpoints {
			if until := e.ejectedUntil.Load(); until != 0 && now.UnixNano() >= until {
				if e.isEjected() {
					e.since = now // Otherwise it has kept serving other requests.
				}
				e.ejectedUntil.Store(0)
				e.ejectedFor.Store(nil)
				e.restoredAt = now
				p.ejected--
				again = true
			}
		}
	}

	if p.plan.Load().starting && now.Sub(p.refreshed) >= slowStartStep {
		p.refreshed = now
		again = true
	}
	return again
}

// slowStartStep is how often the shares of starting endpoints are raised.
const slowStartStep = 500 * time.Millisecond

// Key names the port.
func (p *Port) Key() lb.PortKey { return p.key }

// Route returns the port's current route. The caller must not modify it.
func (p *Port) Route() *lb.Route { return p.current.Load() }

// Gone returns a channel that is closed when the port stops using L7. Its
// connections then close once their requests finish.
func (p *Port) Gone() <-chan struct{} { return p.gone }

// Endpoints returns all endpoints, sorted by address.
func (p *Port) Endpoints() []*Endpoint { return p.plan.Load().all }

// HashKey returns the lowercase header name or the cookie name that the route
// hashes, if any.
func (p *Port) HashKey() (header, cookie string) {
	o := &p.Route().Options
	return o.HashHeader, o.HashCookie
}

// Hash hashes a header or cookie value for [Query].
func Hash(value []byte) uint64 { return xxhash.Sum64(value) }

// pick chooses an endpoint without regard to policy.
func (p *Port) pick(plan *plan, q *Query) (*Endpoint, error) {
	if q.Only != nil && !slices.Contains(q.Tried, q.Only) && !plan.forbids(q.Only) {
		return q.Only, nil
	}
	if len(plan.sequence) == 0 {
		return nil, ErrNoBackend
	}

	// A request that takes a detour is picked twice. With one position, it would skip
	// every other endpoint.
	next := &p.next
	if plan.isDetour() {
		next = &plan.next
	}

	var e *Endpoint
	switch {
	case q.Hashed && (q.Sticky || plan.algorithm == lb.Hashed):
		return plan.hashed(q)
	case plan.algorithm == lb.RoundRobin && len(q.Tried) == 0:
		// A retry takes no turn, or the next request would get the endpoint that failed.
		e = plan.at(next.Add(1))
	case plan.algorithm == lb.LeastRequest:
		e = plan.lessBusy(p.table.random)
	case plan.fastest != nil:
		e = plan.fastest.pick(plan, q, p.table.elapsed())
	default:
		e = plan.at(p.table.random())
	}
	if e != nil && !slices.Contains(q.Tried, e) {
		return e, nil
	}
	return plan.untried(q.Tried, p.table.random())
}
