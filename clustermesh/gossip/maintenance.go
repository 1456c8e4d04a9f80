package gossip

import (
	"time"

	"causeway/identity"
)

// maintain does the periodic work that is not urgent.
func (g *Gossip) maintain(now time.Time) {
	g.joiner.joinMissing()
	g.speaker.update(now)
	g.dropOldIncarnations(now)
	g.verdicts.dropUnverifiable(g.dir.rekeyed, g.dir.nodes)
	g.dir.rekeyed = nil
	g.deltas.ledger.expire(now.Add(-entryRetention), func(d *Delta) bool { return g.canExpire(d, now) })
	g.verdicts.prune(g.dir.nodes)
	g.facts.prune(g.dir.nodes)
	g.keys.notify() // a lagging node may have left the directory
	g.privacy.sealer.wraps.prune(g.dir.nodes)
	g.updatePrivacy(now)
	g.outages.refresh(now)
	g.refreshFacts(now)
}

func (g *Gossip) canExpire(d *Delta, now time.Time) bool {
	if d.isGrants() {
		signer, known := g.dir.nodes[d.Signer()]
		if known {
			return d.isObsoleteGrants(signer)
		}
		return d.Signer() != g.Self
	}
	switch d.kind() {
	case kindFacts, kindVerdict:
		subject, _ := d.subject()
		_, known := g.dir.nodes[subject]
		alive := d.kind() == kindVerdict && d.Sequence == 0 &&
			now.Sub(time.UnixMilli(int64(d.Incarnation))) > aliveRetention
		return (!known || alive) && subject != g.Self
	}
	return g.Settled(d.entry())
}

// dropOldIncarnations withdraws entries from a node's earlier incarnations that
// its restarted agent has not published again.
func (g *Gossip) dropOldIncarnations(now time.Time) {
	var complete []identity.NodeName
	for name, c := range g.facts.complete {
		// The facts overtake the backlog, which may still have the new entries.
		if now.Sub(c.at) >= incarnationGrace && !g.backlog.has(name.Cluster) {
			complete = append(complete, name)
		}
	}

	old := g.deltas.ledger.bySigners(complete, func(d *Delta) bool {
		current := g.facts.complete[d.Signer()].incarnation
		d = d.opened()
		return d.Incarnation < current && d.isEntry() && !d.clusterOwned()
	})
	for _, d := range old {
		g.deltas.ledger.drop(d.Key)
		if e := d.entry(); !e.Withdrawn && !g.Settled(e) {
			e.Withdrawn = true
			e.Value = nil
			g.deferred.add(func() { g.Deliver(e) })
		}
	}
}

// refreshFacts publishes the keys in use and, on a speaker, its measurements.
func (g *Gossip) refreshFacts(now time.Time) {
	g.facts.own.Keys = fingerprints(g.keys.keys)
	if g.facts.own.Speaker {
		g.facts.own.ClusterKeys = g.keys.heldByAll()
		g.facts.own.Blocked = g.pools.blockedClusters(now)
		g.speaker.updateRTTs(now)
	}
	g.facts.publish(now)
}
