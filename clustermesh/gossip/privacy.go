package gossip

import (
	"maps"
	"slices"
	"time"

	"causeway/internal/scope"
)

// A cluster that limits its exports to a peer announces that in its facts, and
// seals each entry for the clusters that may see it. Choosing the recipients of a
// message would not suffice: memberlist piggybacks broadcasts on replies to anyone
// who has the gossip keys, and third clusters relay them. The cluster's peers seal
// their entries too, because the scoped peer has their gossip keys as well.
//
// A cluster with several peers announces the same. Those need not be connected with
// each other, but they share the keys, and would get each other's entries through it.

// privacy decides who can read this node's entries.
type privacy struct {
	cfg    *Config
	pools  *poolSet
	deltas *replicator
	facts  *factStore
	sealer *sealer

	// exports has each peer's export scope.
	exports map[string]scope.Namespaces
	// scoped has the clusters, including this one, that announce facts.Scoped.
	scoped map[string]bool
	// sealsAll is true if no entry of this node is sent unsealed.
	sealsAll bool
	// readers has the public keys that the peers' speakers announce, sorted.
	readers map[string][]string
	// own is this cluster's public key. It is empty until the node has the seal secret.
	own string
	// granted has the public keys in this node's grants, followed by its own.
	granted []string
	// unopened has the latest sealed deltas for which this node had no key.
	unopened []unopenedDelta
	// stale is true if the stored entries were sealed for other scopes.
	stale    bool
	sequence uint64
}

// maxReaderKeys limits a peer's public keys. It has two while it changes its secret.
const maxReaderKeys = 3

// SetScopes sets each peer's export scope. Call it before SetPeers adds the peer.
func (g *Gossip) SetScopes(exports map[string]scope.Namespaces) {
	g.mu.Lock()
	defer g.mu.Unlock()
	p := &g.privacy
	now := time.Now()
	p.stale = !maps.Equal(p.exports, exports)
	p.exports = maps.Clone(exports)
	g.facts.own.Scoped = len(exports) > 1
	for _, export := range exports {
		g.facts.own.Scoped = g.facts.own.Scoped || !export.All()
	}
	g.updatePrivacy(now)
	if len(g.pools.active) > 0 { // otherwise start publishes the facts
		g.facts.publish(now)
	}
	g.wake()
}

// updatePrivacy applies changes of the scopes, the secrets and other nodes' facts.
func (g *Gossip) updatePrivacy(now time.Time) {
	p := &g.privacy
	scoped := map[string]bool{}
	if g.facts.own.Scoped {
		scoped[g.Self.Cluster] = true
	}
	for name, f := range g.facts.byNode {
		if f.Scoped && name != g.Self {
			scoped[name.Cluster] = true
		}
	}
	own := g.privacy.announceOwnReader()
	readers := g.privacy.peerReaders()
	sealsAll := len(scoped) > 0
	purge := p.stale || sealsAll != p.sealsAll || !maps.Equal(scoped, p.scoped)
	reseal := p.stale || own != p.own || (sealsAll && !maps.EqualFunc(readers, p.readers, slices.Equal))
	p.scoped = scoped
	p.readers = readers
	p.sealsAll = sealsAll
	p.stale = false
	p.own = own
	g.deltas.confined = scoped[g.Self.Cluster]
	g.privacy.publishGrants(now)
	if purge {
		g.purgeEntries(now)
	}
	if reseal {
		g.resealEntries(now)
	}
}

// requeueAge covers the time that a delta spends in a broadcast queue.
const requeueAge = 5 * time.Second

// purgeEntries drops the unsealed entries that a new peer must neither pull nor
// find in a broadcast queue, and seals this node's.
func (g *Gossip) purgeEntries(now time.Time) {
	var own, recent []Delta
	reset := g.deltas.confined
	for key, e := range g.deltas.ledger.entries {
		switch {
		case g.privacy.withholds(&e.Delta):
			g.deltas.ledger.drop(key)
			reset = true
			if e.Signer() == g.Self {
				own = append(own, e.Delta)
			}
		case now.Sub(e.at) < requeueAge && !e.isLiveness():
			recent = append(recent, e.Delta)
		}
	}
	if !reset {
		return
	}
	for _, p := range g.pools.active {
		g.deferred.add(p.entryQueue.Reset)
	}
	for _, d := range recent {
		g.deltas.broadcast(d, "", false)
	}
	g.republish(own, now)
}

// resealEntries seals this node's entries again, for their current readers.
func (g *Gossip) resealEntries(now time.Time) {
	var own []Delta
	for key, e := range g.deltas.ledger.entries {
		if e.inner != nil && e.Signer() == g.Self && !g.Settled(e.entry()) {
			g.deltas.ledger.drop(key)
			own = append(own, *e.inner)
		}
	}
	g.republish(own, now)
}

// republish skips the entries that etcd delivers.
func (g *Gossip) republish(own []Delta, now time.Time) {
	for _, d := range own {
		if !g.Settled(d.entry()) {
			g.publishEntry(d, now)
		}
	}
}

// publishEntry gossips one of this node's entries, sealed if necessary.
func (g *Gossip) publishEntry(d Delta, now time.Time) {
	p := &g.privacy
	d.Cluster = g.Self.Cluster
	d.Node = g.Self.Node
	sealedKey := p.sealer.keyOf(d.Key)
	sealed := g.deltas.ledger.get(sealedKey)
	if sealed != nil && !d.newer(sealed.inner) {
		return
	}
	if !g.privacy.withholds(&d) {
		g.deltas.ledger.drop(sealedKey)
		g.deltas.publish(d, false, now)
		return
	}
	if p.own == "" {
		return // this node has yet to read the seal secret from etcd, which delivers the entry
	}
	if plain := g.deltas.ledger.get(d.Key); plain != nil && d.newer(plain) {
		g.deltas.ledger.drop(d.Key)
	}
	// The outer version is independent, so that an entry can be sealed again.
	outer := p.sealer.seal(d, g.privacy.readersOf(&d))
	p.sequence++
	outer.Incarnation = g.Incarnation
	outer.Sequence = p.sequence
	g.deltas.publish(outer, false, now)
}

// readersOf returns the public keys of the clusters that may see an entry.
func (p *privacy) readersOf(d *Delta) []string {
	keys := []string{p.own}
	shown := map[scope.Namespaces]bool{}
	for peer, export := range p.exports {
		if _, known := shown[export]; !known {
			shown[export] = p.shows(export, d)
		}
		if shown[export] {
			keys = append(keys, p.readers[peer]...)
		}
	}
	return keys
}

// shows reports whether a peer with this scope may see an entry of this cluster.
func (p *privacy) shows(export scope.Namespaces, d *Delta) bool {
	if p.cfg.Shows == nil {
		return export.All()
	}
	e := d.entry()
	if d.Withdrawn {
		e.Value = d.last
	}
	return p.cfg.Shows(export, e)
}

// withholds reports whether d is an entry that must not be passed on unsealed.
func (p *privacy) withholds(d *Delta) bool {
	if !d.isEntry() || d.Cluster != p.cfg.Self.Cluster {
		return d.isEntry() && p.scoped[d.Cluster]
	}
	return p.scoped[d.Cluster] || (p.sealsAll && d.Signer() == p.cfg.Self) ||
		(len(p.exports) > 0 && !p.shows(scope.Namespaces{}, d))
}
