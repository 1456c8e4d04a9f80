package gossip

import (
	"slices"
	"time"
)

// A cluster that limits its exports to a peer announces that in its facts. It and
// all its peers then exchange only liveness: each seals its own entries, and stores
// or forwards no others. Filtering by recipient would not suffice, because
// memberlist piggybacks broadcasts on replies to anyone who has the gossip keys,
// and a third cluster would relay them.

// privacy is the state of that mode.
type privacy struct {
	// sealers has the cluster's secrets. The first seals.
	sealers []sealer
	// livenessOnly is true while this node or another announces a scope.
	livenessOnly bool
}

// SetScoped sets whether this cluster limits its exports to any peer. Call it before
// SetPeers adds such a peer. secrets must be known to the cluster's nodes and to no
// peer. The first seals entries, and all open them.
func (g *Gossip) SetScoped(scoped bool, secrets []string) {
	sealers := make([]sealer, len(secrets))
	for i, secret := range secrets {
		sealers[i] = newSealer(secret)
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	g.privacy.sealers, g.facts.own.Scoped = sealers, scoped
	g.updatePrivacy(now)
	if len(g.pools.active) > 0 { // otherwise start publishes the facts
		g.facts.publish(now)
	}
	g.wake()
}

// updatePrivacy enters or leaves the mode in which only liveness is exchanged.
func (g *Gossip) updatePrivacy(now time.Time) {
	before, scoped := g.privacy.livenessOnly, g.facts.own.Scoped
	for name, f := range g.facts.byNode {
		scoped = scoped || f.Scoped && name != g.Self
	}
	if g.privacy.livenessOnly = scoped; scoped && !before {
		g.purgeEntries(now)
	}
}

// requeueAge covers the time that a delta spends in a broadcast queue.
const requeueAge = 5 * time.Second

// purgeEntries drops the unsealed entries, which a new peer could otherwise still
// pull or find in a broadcast queue.
func (g *Gossip) purgeEntries(now time.Time) {
	for _, p := range g.pools.active {
		g.deferred.add(p.queue.Reset)
	}
	var own []Delta
	for key, e := range g.deltas.ledger.entries {
		if e.isEntry() {
			g.deltas.ledger.drop(key)
			if e.Signer() == g.Self {
				own = append(own, e.Delta)
			}
		} else if now.Sub(e.at) < requeueAge {
			g.deltas.broadcast(e.Delta, "", false)
		}
	}
	for _, d := range own {
		g.publishEntry(d, true, now)
	}
}

// PublishLocal is like Publish, for an entry that no peer may see.
func (g *Gossip) PublishLocal(e Entry) { g.publish(e, true) }

func (g *Gossip) publish(e Entry, local bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.publishEntry(Delta{
		Key: e.Key, Incarnation: e.Incarnation, Sequence: e.Sequence, Withdrawn: e.Withdrawn, Value: e.Value,
	}, local, time.Now())
	g.wake()
}

// publishEntry gossips one of this node's entries. One that must be sealed and cannot
// be is left to etcd.
func (g *Gossip) publishEntry(d Delta, local bool, now time.Time) {
	if local || g.privacy.livenessOnly {
		if len(g.privacy.sealers) == 0 || g.dir.olderNodes {
			return
		}
		d.Cluster, d.Node = g.Self.Cluster, g.Self.Node
		d = g.privacy.sealers[0].seal(d)
	}
	g.deltas.publish(d, false, now)
}

// unseal opens d if it is sealed, and reports whether it is readable. A secret may
// reach this node after the delta does; a later pull then repeats the delta.
func (g *Gossip) unseal(d *Delta) bool {
	return d.kind() != kindSealed ||
		d.Cluster == g.Self.Cluster && slices.ContainsFunc(g.privacy.sealers, func(s sealer) bool { return s.open(d) })
}

// withholds reports whether d may be applied here, but not passed on.
func (g *Gossip) withholds(d *Delta) bool { return g.privacy.livenessOnly && d.isEntry() }
