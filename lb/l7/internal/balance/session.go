package balance

import (
	"crypto/sha256"
	"encoding/binary"
	"strings"
)

// SessionID returns the number by which a session names the endpoint. It is never
// 0, and is the same on every node and in every cluster. It is a digest of more
// than the address, so that trying all addresses does not reveal it, and a pod on
// another node that reuses the address does not inherit the sessions.
func (e *Endpoint) SessionID() uint64 {
	t := e.Target()
	key := e.port.key
	name := strings.Join([]string{t.Cluster, t.Node, key.Service.String(), key.Port, e.realAddress().String()}, "\x00")
	sum := sha256.Sum256([]byte(name))
	return binary.BigEndian.Uint64(sum[:]) | 1
}

func sessionIndex(all []*Endpoint) map[uint64]*Endpoint {
	index := make(map[uint64]*Endpoint, len(all))
	for _, e := range all {
		index[e.SessionID()] = e
	}
	return index
}

// Resume returns the endpoint with a [Endpoint.SessionID], if a client identity's
// session can stay there. Only a strict order matters, and not weights, other priorities
// or whether it is terminating. With lastResort, it may be unhealthy if no other is better.
func (p *Port) Resume(id uint64, identity uint32, lastResort bool) *Endpoint {
	plan := p.plan.Load()
	e := plan.bySession()[id]
	if e == nil {
		return nil
	}

	t := e.Target()
	c := e.condition()
	switch {
	case t.NodeDown, c == nodeDown, e.outOfScopeFor(identity), plan.forbids(e):
		return nil
	case lastResort && plan.condition != healthy && c <= plan.condition:
		return e
	case t.Quarantined && t.Drained, e.unhealthy.Load() != nil, e.isEjected(), e.unreachableFor(identity):
		return nil
	}
	return e
}

// Serves reports whether the port has a healthy endpoint for new requests.
func (p *Port) Serves() bool {
	plan := p.plan.Load()
	return len(plan.preferred) > 0 && plan.condition == healthy
}

// Hashes reports whether consistent hashing now selects e for a hash.
func (e *Endpoint) Hashes(hash uint64) bool {
	plan := e.port.plan.Load()
	if len(plan.preferred) == 0 {
		return false
	}
	table := plan.maglev()
	return plan.preferred[table[hash%uint64(len(table))]] == e
}
