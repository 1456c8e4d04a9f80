package gossip

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
)

// Readiness reports which load balancer addresses a node can serve.
type Readiness struct {
	// Gateways applies to addresses that need the gateway proxy, and Services to
	// all others.
	Services ReadinessLevel `cbor:"1,keyasint,omitempty"`
	Gateways ReadinessLevel `cbor:"2,keyasint,omitempty"`
	// Down lists subnets on which the node has lost its link. Offline is true if
	// none of its external links is up.
	Down    []netip.Prefix `cbor:"3,keyasint,omitempty"`
	Offline bool           `cbor:"4,keyasint,omitempty"`
	// BusyPorts lists the TCP ports that Gateways cannot have on the node's addresses.
	BusyPorts []uint16 `cbor:"5,keyasint,omitempty"`
}

// ReadinessLevel is how well a node can serve an address.
type ReadinessLevel uint8

// Readiness levels, worst first.
const (
	NotReady     ReadinessLevel = iota
	ReadyToKeep                 // it serves the addresses that it has, and takes no others
	ReadyInPart                 // it may lack backends, such as those of a peer
	ReadyToServe                // it has all state
)

// Equal reports whether r and other, which may be nil, are the same.
func (r *Readiness) Equal(other *Readiness) bool {
	if r == nil || other == nil {
		return r == other
	}
	return r.Services == other.Services && r.Gateways == other.Gateways && r.Offline == other.Offline &&
		slices.Equal(r.Down, other.Down) && slices.Equal(r.BusyPorts, other.BusyPorts)
}

// SetReadiness publishes this node's readiness to its cluster.
func (g *Gossip) SetReadiness(r Readiness) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.facts.own.Readiness = &r
	g.facts.publish(time.Now())
	g.wake()
}

// factsGrace is how long a new agent expects the members' facts to arrive. Their
// metadata may be far older than those.
const factsGrace = 3 * time.Second

// Readinesses returns the readiness of this cluster's nodes, by name. Nodes about
// which nothing is known are omitted.
func (g *Gossip) Readinesses() map[string]*Readiness {
	g.mu.Lock()
	defer g.mu.Unlock()
	all := map[string]*Readiness{}
	pool := g.pools.active[clusterPool]
	if pool == nil {
		return all
	}
	members := pool.snapshot()
	for _, name := range g.dir.local {
		m, isMember := members[name]
		last := g.facts.byNode[name].Readiness
		d := g.deltas.ledger.get(factsKey(name))
		switch {
		case d == nil && time.Since(g.pools.started) < factsGrace:
		case isMember && (d == nil || d.Incarnation < m.run.incarnation):
			all[name.Node] = &Readiness{Services: m.run.services, Gateways: m.run.gateways}
		case d == nil || last == nil:
		case isMember:
			all[name.Node] = last
		default: // It may have rebooted since.
			r := *last
			r.Services = min(r.Services, ReadyToKeep)
			r.Gateways = min(r.Gateways, ReadyToKeep)
			all[name.Node] = &r
		}
	}
	return all
}

// IncarnationOf returns that of the latest agent heard from on a node, or 0.
func (g *Gossip) IncarnationOf(node identity.NodeName) uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	if d := g.deltas.ledger.get(factsKey(node)); d != nil {
		return d.Incarnation
	}
	return 0
}

// RestartedSince reports whether a node runs a later agent than the one that wrote
// its entry, even if that agent cannot send its facts.
func (g *Gossip) RestartedSince(entry identity.Node) bool {
	if g.IncarnationOf(entry.NodeName()) > entry.Incarnation {
		return true
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	pool := g.pools.active[clusterPool]
	return pool != nil && pool.snapshot()[entry.NodeName()].run.incarnation > entry.Incarnation
}

// readinessChanged schedules a call of Config.ReadinessChanged.
func (g *Gossip) readinessChanged() {
	if g.ReadinessChanged != nil {
		g.deferred.add(g.ReadinessChanged)
	}
}

// agentRun is a member's memberlist metadata: its agent's incarnation, and its
// readiness at startup. An agent that has rebooted without etcd knows no other
// node, and so cannot send its facts. The metadata arrives with its membership,
// and shows that the facts that others hold are outdated.
type agentRun struct {
	incarnation        uint64
	services, gateways ReadinessLevel
}

// metaOf returns the metadata for a pool.
func metaOf(cfg *Config, pool string) []byte {
	if pool != clusterPool || cfg.Readiness == nil {
		return nil
	}
	r := cfg.Readiness
	return append(binary.BigEndian.AppendUint64(nil, cfg.Incarnation), byte(r.Services), byte(r.Gateways))
}

// parseMeta returns the zero value if there is no metadata. It ignores extra bytes.
func parseMeta(meta []byte) agentRun {
	if len(meta) < 10 {
		return agentRun{}
	}
	return agentRun{binary.BigEndian.Uint64(meta), ReadinessLevel(meta[8]), ReadinessLevel(meta[9])}
}
