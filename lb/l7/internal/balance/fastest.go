package balance

import (
	"cmp"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"causeway/lb"
	"causeway/lb/l7/internal/balance/internal/latency"
)

// fastest chooses the endpoints of a port with least_latency: first the cluster,
// and then the better of two of its endpoints. Two of all endpoints would often
// both be remote.
type fastest struct {
	mu     sync.Mutex // also guards each Endpoint's observed and pool
	chance *rand.Rand
	// pools has the clusters with usable endpoints, by rank, zone and RTT.
	pools []*pool
	// fixed means that weights or a failover order choose the cluster.
	fixed bool
	// period is when the pools' counts last moved on.
	period time.Duration
}

// pool is one cluster's usable endpoints. With a trafficDistribution, those that
// it excludes form a second pool, which is far.
type pool struct {
	latency.Cluster
	lb.ClusterShare
	far       bool
	endpoints []*Endpoint
	// sequence and next are as in plan and Port.
	sequence []uint16
	next     uint64
	// counts has the picks of this and the previous sharePeriod.
	counts [2]int
}

func (p *pool) name() string { return p.ClusterShare.Cluster }

// update replaces the pools' endpoints, and keeps what is known of their
// clusters. It reports whether any endpoint is in slow start. Port.mu is held.
func (f *fastest) update(port *Port, plan *plan) (starting bool) {
	f.mu.Lock()
	defer f.mu.Unlock()

	o := &port.Route().Options
	old := f.pools
	f.pools = nil
	f.fixed = len(o.Weights)+len(o.Failover) > 0
	for _, share := range plan.decision.Clusters {
		for _, far := range []bool{false, true} {
			if far && (f.fixed || share.Near == lb.Anywhere) {
				continue
			}
			p := &pool{next: f.chance.Uint64(), far: far}
			if i := slices.IndexFunc(old, func(p *pool) bool { return p.name() == share.Cluster && p.far == far }); i >= 0 {
				p = old[i]
			}
			starting = p.fill(port, plan, share) || starting
			if len(p.endpoints) > 0 {
				f.pools = append(f.pools, p)
			}
		}
	}

	distance := func(p *pool) (n int) {
		if !p.Local {
			n = 1 + slices.Index(port.byRTT, p.name())
		}
		if p.far {
			n += 1 + len(port.byRTT)
		}
		return n
	}
	slices.SortFunc(f.pools, func(a, b *pool) int {
		return cmp.Or(a.Rank-b.Rank, distance(a)-distance(b))
	})
	if !f.fixed {
		order := make([]*latency.Cluster, len(f.pools))
		for i, p := range f.pools {
			order[i], p.Later = &p.Cluster, order[i+1:]
		}
	}
	return starting
}

// fill replaces the endpoints, and reports whether any is in slow start.
func (p *pool) fill(port *Port, plan *plan, share lb.ClusterShare) (starting bool) {
	p.ClusterShare = share
	p.endpoints = nil
	p.Later = nil
	if p.far {
		p.Share = 0
	}
	if !share.Local {
		p.RTT = port.table.lastRTT(share.Cluster)
	}

	var weights []float64
	slowStart := port.Route().Options.SlowStart
	now := port.table.now()
	for i, e := range plan.all {
		if t := e.Target(); plan.usable[i] && t.Cluster == share.Cluster && share.Near.Includes(t.Proximity) != p.far {
			weight := e.slowStartFraction(slowStart, now)
			e.pool, p.endpoints, weights = p, append(p.endpoints, e), append(weights, weight)
			starting = starting || weight < 1
		}
	}

	p.sequence = interleave(weights)
	return starting
}

// pick returns an endpoint that has not been tried, or nil if it finds none.
func (f *fastest) pick(plan *plan, q *Query, now time.Duration) *Endpoint {
	tried := q.Tried
	caller := q.Caller
	f.mu.Lock()
	defer f.mu.Unlock()

	for i := f.first(plan); i < len(f.pools); i++ {
		p := f.pools[i]
		if plan.avoids(p.endpoints[0]) {
			continue
		}

		failedThere := p.Limited() && slices.ContainsFunc(tried, func(e *Endpoint) bool {
			return e.pool == p
		})
		if failedThere || !p.Admits(now, caller, f.chance.Float64()) {
			continue
		}

		if len(tried) == 0 {
			// Bytes across zones are billed, so no probe leaves a zone that keeps up.
			other := f.pools[i+1+p.Probe(now, f.chance.Float64())]
			if (!other.far || p.far || p.Limited()) && !plan.avoids(other.endpoints[0]) {
				p = other
			}
		}

		if e := p.best(tried, now, f.chance); e != nil {
			f.advance(now)
			p.counts[0]++
			return e
		}
		if f.fixed {
			break
		}
	}
	return nil
}

// first draws a cluster by the decision's shares. Unless those are fixed, it
// returns the nearest of the same rank.
func (f *fastest) first(plan *plan) int {
	if plan.isDetour() {
		// The pools' shares include the avoided clusters.
		cluster := plan.at(f.chance.Uint64()).Target().Cluster
		i := slices.IndexFunc(f.pools, func(p *pool) bool { return p.name() == cluster })
		if i < 0 {
			return len(f.pools)
		}
		return f.leader(i)
	}

	point := f.chance.Float64()
	for i, p := range f.pools {
		point -= p.Share
		if point < 0 {
			return f.leader(i)
		}
	}
	return 0
}

func (f *fastest) leader(i int) int {
	for !f.fixed && i > 0 && f.pools[i-1].Rank == f.pools[i].Rank {
		i--
	}
	return i
}

// maxCandidates bounds the search for an endpoint without a penalty.
const maxCandidates = 8

// best compares the next endpoint in turn with a random one, and with more
// while it has no two good ones.
func (p *pool) best(tried []*Endpoint, now time.Duration, chance *rand.Rand) (best *Endpoint) {
	n := uint64(len(p.sequence))
	p.next++
	at := p.next
	offset := chance.Uint64N(n)
	lowest := 0.0
	good := 0
	for i := uint64(0); i < min(n, maxCandidates) && good < 2; i++ {
		if i > 0 {
			at = p.next + 1 + (offset+i)%(n-1)
		}
		e := p.endpoints[p.sequence[at%n]]
		if slices.Contains(tried, e) {
			continue
		}
		penalty := e.observed.Penalty(now)
		cost := penalty * float64(e.active.Load()+1)
		if best == nil || (cost < lowest && (!e.errsMore(best) || lowest >= latency.FailurePenalty)) {
			best = e
			lowest = cost
		}
		if penalty == 1 {
			good++
		}
	}
	return best
}

// noteChosen records that e gets a request, which tests it if it is avoided. Only the
// final choice counts, because policy and failover may replace what best has returned.
func (e *Endpoint) noteChosen() {
	if !e.avoided.Load() {
		return
	}

	f := e.port.fastest
	now := e.port.table.elapsed()
	f.mu.Lock()
	defer f.mu.Unlock()
	e.observed.Chosen(now)
}
