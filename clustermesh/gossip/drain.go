package gossip

import (
	"maps"
	"time"
)

// Drain takes this node's backends out of service across the mesh, or restores
// them if on is false. It returns the number of members notified directly. The
// rest learn by gossip.
func (g *Gossip) Drain(on bool) (notified int) {
	g.mu.Lock()
	now := time.Now()
	g.facts.own.Draining = on
	g.facts.own.Shared = g.facts.own.Shared || on
	g.facts.publish(now)
	d := *g.deltas.ledger.get(factsKey(g.Self))
	pools := maps.Clone(g.pools.active)
	g.mu.Unlock()
	g.wake()
	msg := message(msgDeltas, []Delta{d})
	delivered := make(chan bool)
	sent := 0
	for _, p := range pools {
		for _, address := range p.randomMembers(drainMembers) {
			sent++
			p.wg.Go(func() { delivered <- p.sendReliable(address, msg) })
		}
	}
	for range sent {
		if <-delivered {
			notified++
		}
	}
	return notified
}

// drainMembers limits the members of each pool that are notified of a drain
// directly.
const drainMembers = 64
