package balance

import (
	"sync"

	"causeway/lb/l7/internal/balance/internal/results"
)

// clusterResults returns the record of a cluster's results. p.mu is held.
func (p *Port) clusterResults(name string) *results.Cluster {
	c := p.clusters[name]
	if c != nil {
		return c
	}

	// A mesh has at most 255 clusters. After more names than that, two share an index,
	// and are then avoided together.
	c = &results.Cluster{Name: name, Index: uint8(len(p.clusters))}
	if p.clusters == nil {
		p.clusters = map[string]*results.Cluster{}
	}
	p.clusters[name] = c
	return c
}

// steer returns e, or an endpoint of another cluster if e's fails such requests.
func (p *Port) steer(current *plan, e *Endpoint, q *Query) *Endpoint {
	base := p.Base()
	home := e.cluster.Load()
	if !base.results.Steering() || home == nil || (q.Pinned && e == q.Only) {
		return e
	}

	chance := q.Hash // A key returns only once.
	if !q.Hashed {
		chance = p.table.random()
	}
	request := results.Request{
		Kind: q.kind(), Retry: len(q.Tried) > 0, Chance: float64(chance>>11) / (1 << 53),
	}

	var other *Endpoint
	elsewhere := func(avoid results.Set) *results.Cluster {
		// The verdicts still explain to users what the setting prevents.
		if base.Route().Options.OutlierFailures == 0 {
			return nil
		}
		other = p.pickOutside(current, avoid, *q)
		if other == nil || other.condition() > max(drained, e.condition()) {
			return nil
		}
		return other.cluster.Load()
	}
	if base.results.Steer(request, home, p.table.now(), elsewhere) {
		return other
	}
	return e
}

// pickOutside chooses an endpoint outside some clusters, or returns nil.
func (p *Port) pickOutside(current *plan, avoid results.Set, q Query) *Endpoint {
	q.Only = nil
	detour := p.planWithout(current, avoid)
	e, err := p.pickAllowed(detour, &q)
	if err != nil || avoid.Has(e.cluster.Load()) || !q.permits(e) {
		return nil
	}

	if !q.Hashed && e.cluster.Load().Queues(p.table.now()) {
		return detour.shorterQueue(e, &q)
	}
	return e
}

// shorterQueue returns the least busy of e and a few others of its cluster. With equal
// shares, one queue would outgrow the clients' timeouts while another backend is idle.
func (p *plan) shorterQueue(e *Endpoint, q *Query) *Endpoint {
	const samples = 4
	for range samples {
		other := p.at(e.port.table.random())
		better := other.cluster.Load() == e.cluster.Load() && other.InFlight() < e.InFlight() && !other.errsMore(e)
		if better && !other.isEjectedFor(q) && !other.unreachableFor(q.Identity) && q.permits(other) {
			e = other
		}
	}
	return e
}

// maxDetours limits the plans that are kept beside one. Usually there is only one.
const maxDetours = 16

// detours holds the variations of a plan without some clusters.
type detours struct {
	mu    sync.Mutex
	plans map[results.Set]*plan
}

// planWithout divides the requests by the same rules as current, among the other clusters.
func (p *Port) planWithout(current *plan, avoid results.Set) *plan {
	d := &current.detours
	d.mu.Lock()
	defer d.mu.Unlock()
	if known := d.plans[avoid]; known != nil {
		return known
	}

	p.mu.Lock() // for the endpoints' slow start
	detour := current.inputs.plan(avoid)
	p.mu.Unlock()
	detour.fastest = current.fastest

	if d.plans == nil || len(d.plans) == maxDetours {
		d.plans = map[results.Set]*plan{}
	}
	d.plans[avoid] = detour
	return detour
}
