package gossip

import (
	"maps"
	"slices"
	"time"

	"causeway/identity"
)

// SetPeers replaces the list of peer clusters. It discards the node states,
// verdicts and updates of removed clusters. Nodes in other clusters that are
// not peers are ignored, even if they were passed to SetNodes.
func (g *Gossip) SetPeers(clusters []string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	peers := slices.Compact(slices.Sorted(slices.Values(clusters)))
	peers = slices.DeleteFunc(peers, func(c string) bool { return c == g.Self.Cluster || c == "" })
	old := g.Peers
	now := time.Now()
	g.Peers = peers
	for _, cluster := range old {
		if !slices.Contains(peers, cluster) {
			g.forget(cluster, now)
		}
	}
	g.dir.rebuild()
	g.monitor.resetSamples()
	if slices.ContainsFunc(peers, func(c string) bool { return !slices.Contains(old, c) }) {
		g.fastJoinUntil = now.Add(fastJoinTime)
		g.joiner.catchUp()
	}
	g.facts.publish(now)
	g.lastMaintenance = time.Time{} // a pool may have to be opened or left
	g.dirty = true
	g.wake()
}

// fastJoinTime is how long this node tries to join mesh pool members more often
// after a peer is added.
const fastJoinTime = 10 * time.Second

// forget drops all state about a former peer, so that it starts afresh if it
// returns.
func (g *Gossip) forget(cluster string, now time.Time) {
	for name := range g.dir.nodes {
		if name.Cluster == cluster {
			g.coords.client.ForgetNode(name.String())
		}
	}
	for name := range g.facts.byNode {
		if name.Cluster == cluster {
			g.coords.client.ForgetNode(name.String())
		}
	}
	g.facts.forget(cluster)
	g.verdicts.forget(cluster)
	g.reporter.forget(cluster)
	maps.DeleteFunc(g.early, func(_ string, d Delta) bool { return d.Cluster == cluster })
	g.deltas.ledger.forget(cluster)
	g.monitor.detector.forget(cluster, now)
	if p := g.pools.active[meshPool]; p != nil {
		for _, name := range p.forget(cluster) {
			g.coords.client.ForgetNode(name.String())
		}
	}
}

// deleteCluster removes the nodes of a cluster.
func deleteCluster[V any](m map[identity.NodeName]V, cluster string) {
	maps.DeleteFunc(m, func(n identity.NodeName, _ V) bool { return n.Cluster == cluster })
}
