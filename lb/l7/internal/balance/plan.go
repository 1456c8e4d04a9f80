package balance

import (
	"cmp"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"causeway/lb"
	"causeway/lb/l7/internal/balance/internal/results"
)

// plan is an immutable snapshot of each endpoint's share of a port's requests.
type plan struct {
	algorithm lb.L7Algorithm
	// all is sorted by address. preferred holds the endpoints that have a
	// share, and fallback the others, except those of the clusters in reserve.
	all, preferred, fallback []*Endpoint
	reserve                  []string
	strict                   bool
	// sequence repeats each preferred endpoint in proportion to its share,
	// evenly spread. round_robin iterates over it, and the other algorithms
	// index it at random.
	sequence []uint16
	// maglev returns the hash lookup table. Unless the port hashes, it is built
	// on first use.
	maglev func() []uint16
	// bySession returns all by their SessionID. It is built on first use.
	bySession func() map[uint64]*Endpoint
	// starting means that some endpoint is still in slow start.
	starting bool
	// condition is that of the preferred endpoints.
	condition condition
	// usable marks the endpoints of all that are in that condition.
	usable   []bool
	decision lb.Decision
	// fastest is set for least_latency.
	fastest *fastest

	inputs  planInputs
	detours detours
	// avoided is set in a detour, which has its own position in the sequence.
	avoided results.Set
	next    atomic.Uint64
}

// planInputs is what a plan is made from, besides the endpoints' conditions.
type planInputs struct {
	route *lb.Route
	all   []*Endpoint
	// own is the node's cluster, and near has the others by RTT.
	own  string
	near []string
	now  time.Time
}

const (
	// maxSequence limits the sequence for unequal shares, which are
	// therefore accurate to 1/4096 of the total.
	maxSequence = 4096
	// maxEndpoints is the number of endpoints that a plan can index.
	maxEndpoints = math.MaxUint16
)

var emptyPlan = &plan{bySession: func() map[uint64]*Endpoint { return nil }}

func newPlan(r *lb.Route, all []*Endpoint, own string, near []string, now time.Time) *plan {
	return planInputs{r, all[:min(len(all), maxEndpoints)], own, near, now}.plan(results.Set{})
}

// plan returns the plan without the endpoints of some clusters.
func (in planInputs) plan(avoid results.Set) *plan {
	r := in.route
	all := in.all
	p := &plan{
		algorithm: r.Options.Algorithm, all: all, inputs: in, avoided: avoid,
		strict: r.Options.StrictFailover,
	}
	p.reserve = inReserve(&r.Options, all)
	p.markUsable()

	d := divide(r, all, p.usable, in.own, in.near, in.now)
	p.starting = d.starting
	p.decision = d.Decision
	var weights []float64
	for i, e := range all {
		if d.shares[i] > 0 {
			p.preferred = append(p.preferred, e)
			weights = append(weights, d.shares[i])
		} else if !slices.Contains(p.reserve, e.Target().Cluster) && !p.avoids(e) {
			p.fallback = append(p.fallback, e)
		}
	}

	// Once all preferred endpoints have been tried, healthy fallbacks come first.
	slices.SortStableFunc(p.fallback, func(a, b *Endpoint) int {
		return cmp.Compare(a.condition(), b.condition())
	})
	p.sequence = interleave(weights)
	p.maglev = sync.OnceValue(func() []uint16 { return maglev(p.preferred, weights) })
	p.bySession = sync.OnceValue(func() map[uint64]*Endpoint { return sessionIndex(all) })

	// Build the table here, so that no request waits for it.
	if r.Options.Algorithm == lb.Hashed {
		p.maglev()
	}
	return p
}

// markUsable marks the endpoints that are in the best available condition. Even
// if that is unhealthy, a request that may fail is better than a certain failure.
func (p *plan) markUsable() {
	// Each condition is read once, because failing requests change it.
	conditions := make([]condition, len(p.all))
	p.condition = nodeDown
	for i, e := range p.all {
		conditions[i] = e.condition()
		if p.avoids(e) || slices.Contains(p.reserve, e.Target().Cluster) {
			conditions[i] = reserved
		}
		p.condition = min(p.condition, conditions[i])
	}

	p.usable = make([]bool, len(p.all))
	for i, c := range conditions {
		p.usable[i] = c == p.condition
	}
}

func (p *plan) isDetour() bool { return p.avoided != results.Set{} }

func (p *plan) avoids(e *Endpoint) bool { return p.isDetour() && p.avoided.Has(e.cluster.Load()) }

func (p *plan) at(n uint64) *Endpoint { return p.preferred[p.sequence[n%uint64(len(p.sequence))]] }

// lessBusy returns the better of two random endpoints.
func (p *plan) lessBusy(random func() uint64) *Endpoint {
	a := p.at(random())
	b := p.at(random())
	if len(p.inputs.route.Options.Weights) > 0 {
		// The weights alone choose the cluster.
		for tries := 0; b.cluster.Load() != a.cluster.Load(); tries++ {
			if tries == maxCandidates {
				return a
			}
			b = p.at(random())
		}
	}

	if a.errsMore(b) || (b.active.Load() < a.active.Load() && !b.errsMore(a)) {
		return b
	}
	return a
}

func (p *plan) hashed(q *Query) (*Endpoint, error) {
	table := p.maglev()
	start := q.Hash % uint64(len(table))
	// Entries are spread at random, so an untried endpoint is usually a few
	// entries away.
	for i := range uint64(min(len(table), 64)) {
		e := p.preferred[table[(start+i)%uint64(len(table))]]
		if !slices.Contains(q.Tried, e) {
			return e, nil
		}
	}
	return p.untried(q.Tried, q.Hash)
}

// untried returns an endpoint that has not been tried.
func (p *plan) untried(tried []*Endpoint, start uint64) (*Endpoint, error) {
	for i := range uint64(len(p.preferred)) {
		e := p.preferred[(start+i)%uint64(len(p.preferred))]
		if !slices.Contains(tried, e) {
			return e, nil
		}
	}

	// Unhealthy backends fail many requests. Retrying those on dead nodes would
	// turn prompt errors into timeouts.
	lastResort := p.condition <= drained || p.condition == nodeDown
	for _, e := range p.fallback {
		if !slices.Contains(tried, e) && (lastResort || e.condition() != nodeDown) {
			return e, nil
		}
	}
	return nil, ErrNoBackend
}

// interleave returns a sequence in which each index appears in proportion to
// its weight, evenly spaced.
func interleave(weights []float64) []uint16 {
	if len(weights) == 0 {
		return nil
	}

	counts := countsOf(weights)
	type turn struct {
		at    float64
		index int
	}

	// Spread each index evenly over the range from 0 to 1, and merge them by position.
	var turns []turn
	for i, n := range counts {
		for k := range n {
			turns = append(turns, turn{(float64(k) + 0.5) / float64(n), i})
		}
	}

	slices.SortFunc(turns, func(a, b turn) int {
		return cmp.Or(cmp.Compare(a.at, b.at), cmp.Compare(a.index, b.index))
	})
	sequence := make([]uint16, len(turns))
	for i, t := range turns {
		sequence[i] = uint16(t.index)
	}
	return sequence
}

// countsOf converts weights to counts in the sequence. Equal weights get 1
// each. Otherwise it uses the largest remainder method, with a minimum of 1.
func countsOf(weights []float64) []int {
	counts := make([]int, len(weights))
	equal := true
	sum := 0.0
	for i, w := range weights {
		counts[i] = 1
		sum += w
		equal = equal && math.Abs(w-weights[0]) < 1e-9
	}

	if equal {
		return counts
	}

	length := max(maxSequence, len(weights))
	rest := make([]float64, len(weights))
	left := length
	for i, w := range weights {
		exact := w / sum * float64(length)
		counts[i] = max(1, int(exact))
		rest[i] = exact - float64(counts[i])
		left -= counts[i]
	}

	// Rounding down has left turns over. The largest remainders get them.
	order := make([]int, len(weights))
	for i := range order {
		order[i] = i
	}

	slices.SortStableFunc(order, func(a, b int) int { return cmp.Compare(rest[b], rest[a]) })
	for _, i := range order[:max(0, min(left, len(order)))] {
		counts[i]++
	}
	return counts
}
