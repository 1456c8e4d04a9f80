package balance

import (
	"net/netip"
	"sync/atomic"
	"time"

	"causeway/lb/l7/internal/balance/internal/results"
)

// Path leads from a client identity to an endpoint. A network policy may block one path
// and allow the others.
type Path struct {
	Endpoint *Endpoint
	Identity uint32
}

// Place is a cluster, one of its nodes, or one path. The fields of the narrower kinds
// are zero in the wider ones.
type Place struct {
	Cluster, Node string
	Address       netip.AddrPort
	Identity      uint32
}

// Place returns the path itself as a place. Ports that share a backend share it.
func (p Path) Place() Place {
	t := p.Endpoint.Target()
	return Place{
		Cluster: t.Cluster, Node: t.Node, Address: p.Endpoint.address, Identity: p.Identity,
	}
}

// Silence is the finding that a place does not answer packets.
type Silence struct {
	// Identity is the only client identity for which it holds, unless Everyone is set.
	Identity uint32
	Everyone bool

	wanted atomic.Pointer[Path]
}

// TakeWanted returns a path that a request has asked for since the last call, or nil.
// Whatever has made the place silent, that is the path which has to be tried again.
func (s *Silence) TakeWanted() *Path { return s.wanted.Swap(nil) }

// SetSilences replaces the places that new requests avoid. The caller must not modify
// the map afterwards.
func (t *Table) SetSilences(places map[Place]*Silence) {
	if len(places) == 0 {
		t.silences.Store(nil)
		return
	}
	self := t.Self()
	t.silences.Store(&silences{places, self.Cluster, self.Node})
}

type silences struct {
	places              map[Place]*Silence
	ownCluster, ownNode string
}

// covering returns the widest silence on a path and its place, or nil. s may be nil.
func (s *silences) covering(p Path) (*Silence, Place) {
	if s == nil {
		return nil, Place{}
	}

	exact := p.Place()
	own := exact.Cluster == s.ownCluster && exact.Node == s.ownNode
	if exact.Node != "" && !own {
		for _, place := range [...]Place{{Cluster: exact.Cluster}, {Cluster: exact.Cluster, Node: exact.Node}} {
			if found := s.places[place]; found != nil && (found.Everyone || found.Identity == p.Identity) {
				return found, place
			}
		}
	}
	return s.places[exact], exact
}

func (s *silences) cover(p Path) bool {
	found, _ := s.covering(p)
	return found != nil
}

// Silent reports whether the path is in a place that does not answer.
func (p Path) Silent() bool { return p.Endpoint.port.table.silences.Load().cover(p) }

// lastResortTime exceeds the time from a request's Pick to its dial.
const lastResortTime = time.Second

// IsLastResort reports whether [Port.Pick] has just chosen the endpoint in spite of its
// silence, because a request had nowhere else to go.
//
// That includes a request whose other endpoints are excluded by a strict order, a weight of 0 or
// their failures. It then has the usual timeouts.
func (e *Endpoint) IsLastResort() bool {
	return e.port.table.elapsed() < time.Duration(e.lastResortUntil.Load())
}

// isSilentForAll reports whether the endpoint has become silent for every identity that
// used to reach it.
func (e *Endpoint) isSilentForAll() (silent bool) {
	s := e.port.table.silences.Load()
	if s == nil {
		return false
	}

	e.reach.mu.Lock()
	defer e.reach.mu.Unlock()

	for identity, history := range e.reach.clients {
		if !history.admitted {
			continue
		}
		if !s.cover(Path{e, identity}) {
			return false
		}
		silent = true
	}
	return silent
}

// avoidSilence returns e, or another endpoint if e is silent.
//
// A request that is still waiting for a connection moves too.
func (p *Port) avoidSilence(current *plan, e *Endpoint, q *Query) *Endpoint {
	s := p.table.silences.Load()
	if s == nil {
		return e
	}

	found, _ := s.covering(Path{e, q.Identity})
	if found == nil {
		return e
	}

	if found.wanted.Load() == nil {
		found.wanted.Store(&Path{e, q.Identity})
	}

	// A session that moves loses its state, which a short silence does not justify.
	if e != q.Only {
		if other := p.answering(current, e, q, s); other != nil {
			return other
		}
	}
	e.lastResortUntil.Store(int64(p.table.elapsed() + lastResortTime))
	return e
}

// answering returns the endpoint that takes the place of a silent one, or nil. It stays
// in a cluster while it can, so that the clusters keep their shares and their order.
func (p *Port) answering(current *plan, e *Endpoint, q *Query, s *silences) *Endpoint {
	worst := max(drained, e.condition())

	var avoid results.Set
	for within := current; ; within = p.planWithout(current, avoid) {
		cluster := e.cluster.Load()
		if _, place := s.covering(Path{e, q.Identity}); place != (Place{Cluster: place.Cluster}) {
			sibling := within.find(q, func(other *Endpoint) bool {
				return other.cluster.Load() == cluster && other.condition() <= within.condition &&
					!s.cover(Path{other, q.Identity}) && !other.unreachableFor(q.Identity) &&
					!other.isEjectedFor(q) && q.permits(other)
			})
			if sibling != nil {
				return sibling
			}
		}

		if cluster == nil || orderHolds(&p.Route().Options) {
			return nil
		}

		// A silence may be a brief stall, so waiting is better than a cluster that fails.
		avoid = p.Base().results.WithLeft(avoid.With(cluster), q.kind())
		e = p.pickOutside(current, avoid, *q)
		if e == nil || e.condition() > worst {
			return nil
		}
		if !s.cover(Path{e, q.Identity}) {
			return e
		}
	}
}
