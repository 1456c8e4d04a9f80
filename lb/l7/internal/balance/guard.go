package balance

import (
	"cmp"
	"errors"
	"math/rand/v2"
	"net/netip"
	"slices"

	"causeway/lb"
	"causeway/policy"
)

// ErrForbidden means that policy denies every backend.
var ErrForbidden = errors.New("denied by policy")

// Guard decides which backends a client's requests may reach.
type Guard interface {
	// Allows reports whether r may go to backend. r is nil for non-HTTP traffic.
	Allows(backend netip.AddrPort, r policy.Request) bool
	// Refused is called with one of the backends if all are denied.
	Refused(backend netip.AddrPort)
}

// Pick chooses a backend for a request or a non-HTTP connection. The caller
// then starts an [Attempt], or calls Begin and End on the endpoint, once each.
func (p *Port) Pick(q *Query) (*Endpoint, error) {
	q.probe = nil
	plan := p.plan.Load()
	if plan.algorithm == lb.Hashed && !q.Hashed && p.Route().Options.HashClient {
		q.Hash = q.callerHash()
		q.Hashed = true
	}

	e, err := p.pickAllowed(plan, q)
	if errors.Is(err, ErrForbidden) {
		q.Guard.Refused(e.address)
	}

	if err != nil {
		return nil, err
	}

	e = p.avoidSilence(plan, e, q)
	if other := p.steer(plan, e, q); other != e {
		e = p.avoidSilence(plan, other, q)
	} else {
		e = p.probe(plan, e, q)
	}

	e.noteChosen()
	return e, nil
}

// pickAllowed chooses an endpoint of a plan that suits the client. With ErrForbidden,
// it returns one that is denied.
func (p *Port) pickAllowed(plan *plan, q *Query) (*Endpoint, error) {
	e, err := p.pick(plan, q)
	if err != nil {
		return nil, err
	}

	var other *Endpoint
	switch {
	case e != q.Only && e.outOfScopeFor(q.Identity):
		// Without another, the datapath drops the connection and reports why.
		other = cmp.Or(plan.reachable(q), plan.find(q, q.permits))
	case e != q.Only && e.unreachableFor(q.Identity):
		other = plan.reachable(q)
	case e.isEjectedFor(q) && !(q.Pinned && e == q.Only):
		other = plan.sibling(e, q)
	}
	if other != nil {
		return other, nil
	}

	if q.Guard == nil || q.Guard.Allows(e.address, q.Request) {
		return e, nil
	}
	if other := plan.find(q, q.permits); other != nil {
		return other, nil
	}
	if len(q.Tried) > 0 {
		return nil, ErrNoBackend
	}
	return e, ErrForbidden
}

// permits reports whether e is untried, in scope and allowed by the guard.
func (q *Query) permits(e *Endpoint) bool {
	return !slices.Contains(q.Tried, e) && !e.outOfScopeFor(q.Identity) &&
		(q.Guard == nil || q.Guard.Allows(e.address, q.Request))
}

// reachable finds a permitted endpoint that is not ejected for the client.
func (p *plan) reachable(q *Query) *Endpoint {
	return p.find(q, func(e *Endpoint) bool {
		return e.condition() <= p.condition && !e.unreachableFor(q.Identity) && q.permits(e)
	})
}

// find returns an endpoint that satisfies accept, or nil. It samples at random
// first, because a scan favors the endpoints that follow rejected ones.
func (p *plan) find(q *Query, accept func(*Endpoint) bool) *Endpoint {
	chance := rand.NewPCG(q.Hash, 0)
	if !q.Hashed && len(p.all) > 0 {
		chance.Seed(p.all[0].port.table.random(), 0)
	}

	for range min(4*len(p.sequence), 32) {
		if e := p.at(chance.Uint64()); accept(e) {
			return e
		}
	}

	for _, list := range [][]*Endpoint{p.preferred, p.fallback} {
		if i := slices.IndexFunc(list, accept); i >= 0 {
			return list[i]
		}
	}
	return nil
}

// Unbalanced returns a port for connections with a fixed destination, given as
// Query.Only. The port is unlisted, and has no ejection or limits.
func (t *Table) Unbalanced(key lb.PortKey) *Port { return newPort(t, &lb.Route{Port: key}) }

// Server returns an endpoint for one connection to a [Table.Unbalanced] port.
func (p *Port) Server(address netip.AddrPort) *Endpoint {
	e := p.newEndpoint(address)
	e.row.Store(&lb.Target{})
	return e
}

// Remove releases an endpoint returned by [Port.Server].
func (e *Endpoint) Remove() { close(e.removed) }
