package filter

import (
	"math/bits"
	"math/rand/v2"
	"regexp"
	"sync/atomic"

	"causeway/internal/l4"
	"causeway/lb"
	"causeway/lb/l7/exchange"
	"causeway/lb/l7/internal/balance"
	"causeway/lb/l7/internal/observe"
	"causeway/lb/routing"
	"causeway/lb/routing/match"
)

// rule is a compiled routing rule. It is built on first use, so routes without
// traffic take little memory.
type rule struct {
	*match.Rule
	limits   *exchange.RouteLimits
	steps    steps
	backends []backend
	total    uint64 // sum of the weights
	// blocks is set if one of its own or its backends' steps blocks.
	blocks  bool
	pattern *regexp.Regexp // of a canary's header

	position atomic.Uint64
	counters atomic.Pointer[observe.Route] // cached for the last parent
}

type backend struct {
	*routing.Backend
	steps steps
	ports [2]atomic.Pointer[balance.Port] // IPv4, IPv6
	tls   atomic.Pointer[boundConfig]
	// route is the row that has the backend. It may be nil.
	route *routing.ID
	state atomic.Pointer[backendState]
	tag   uint32 // see tagOf
}

func prepared(m *match.Rule) *rule {
	if r, ok := m.Prepared.Load().(*rule); ok {
		return r
	}

	r := &rule{Rule: m, limits: limitsOf(m.Rule), backends: make([]backend, len(m.Backends))}
	r.position.Store(rand.Uint64())
	r.steps = prepareSteps(&m.Route.ID, m.Filters)
	r.blocks = r.steps.blocks
	for i := range m.Backends {
		b := &r.backends[i]
		b.Backend, b.steps = &m.Backends[i], prepareSteps(&m.Route.ID, m.Backends[i].Filters)
		r.blocks = r.blocks || b.steps.blocks
		r.total += uint64(max(b.Weight, 0))
		r.prepareBackend(i)
	}

	if m.Canary != nil && m.Canary.HeaderPattern != "" {
		r.pattern, _ = regexp.Compile(m.Canary.HeaderPattern) // An invalid pattern matches nothing.
	}
	m.Prepared.CompareAndSwap(nil, r)
	return m.Prepared.Load().(*rule)
}

func limitsOf(r *routing.Rule) *exchange.RouteLimits {
	l := exchange.RouteLimits{
		Timeout: r.Timeout, AttemptTimeout: r.BackendTimeout, IdleTimeout: r.IdleTimeout,
		MaxBody:       r.MaxBody,
		HeaderTimeout: r.HeaderTimeout, ResponseTimeout: r.ResponseTimeout,
	}
	if r.Retry != nil {
		l.Retry = &exchange.RetryRule{
			Attempts: r.Retry.Attempts, Codes: r.Retry.Codes, Backoff: r.Retry.Backoff,
			OnlyIdempotent: r.Retry.OnlyIdempotent,
		}
	}

	if l == (exchange.RouteLimits{}) {
		return nil
	}
	return &l
}

// golden is 2^64 divided by the golden ratio. Its multiples spread evenly, so
// even a short run of requests is split close to the weights.
const golden = 0x9E3779B97F4A7C15

// next returns the backend whose turn it is, or nil if none has any weight.
func (r *rule) next() *backend {
	if len(r.backends) < 2 {
		return r.at(0)
	}
	return r.at(r.position.Add(golden))
}

// at returns the backend whose share of all 64-bit numbers contains point.
func (r *rule) at(point uint64) *backend {
	left, _ := bits.Mul64(point, r.total)
	for i := range r.backends {
		weight := uint64(max(r.backends[i].Weight, 0))
		if left < weight {
			return &r.backends[i]
		}
		left -= weight
	}
	return nil
}

func (r *rule) countersUnder(o *observe.Observer, parent routing.ID) *observe.Route {
	c := r.counters.Load()
	if c == nil || !c.Counts(parent) {
		c = o.Route(parent, r.Route.ID, r.Name)
		r.counters.Store(c)
	}
	return c
}

// port returns the backend's port in the preferred family, or in the other if
// only that has endpoints. It returns nil if the agent has sent neither.
func (b *backend) port(table *balance.Table, prefer lb.Family) (found *balance.Port) {
	for i := range families {
		if prefer == lb.IPv6 {
			i = 1 - i
		}
		p := b.ports[i].Load()
		if p == nil || isGone(p) {
			p, _ = table.Port(b.Key(l4.TCP, families[i]))
			b.ports[i].Store(p)
		}
		if p != nil && len(p.Endpoints()) > 0 {
			return p
		}
		if found == nil {
			found = p
		}
	}
	return found
}

func isGone(p *balance.Port) bool {
	select {
	case <-p.Gone():
		return true
	default:
		return false
	}
}
