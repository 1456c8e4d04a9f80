package gossip

import (
	"maps"
	"net/netip"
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
	old, now := g.Peers, time.Now()
	g.Peers = peers
	for _, cluster := range old {
		if !slices.Contains(peers, cluster) {
			g.forget(cluster, now)
		}
	}
	g.knowNodes()
	if slices.ContainsFunc(peers, func(c string) bool { return !slices.Contains(old, c) }) {
		g.hurried = now.Add(hurryTime)
		g.catchUp()
	}
	g.tellFacts(now)
	g.chored = time.Time{} // a pool may have to be opened or left
	g.dirty = true
	g.wakeUp()
}

// hurryTime is how long this node tries to join mesh pool members more often
// after a peer is added.
const hurryTime = 10 * time.Second

// ours reports whether cluster is the local cluster or a peer. Messages from
// other clusters are ignored.
func (g *Gossip) ours(cluster string) bool {
	return cluster == g.Self.Cluster || slices.Contains(g.Peers, cluster)
}

func (g *Gossip) isPeer(cluster string) bool { return cluster != g.Self.Cluster && g.ours(cluster) }

// admission is a snapshot of the known nodes, for callbacks that run with
// memberlist's locks held.
type admission struct {
	// nodes maps the nodes allowed in the pools, those of the local cluster and
	// its peers, to their advertised IPs.
	nodes map[identity.NodeName]netip.Addr
	// indirect holds the clusters on an indirect path, and standIns their
	// nodes' stand-in addresses.
	indirect map[string]bool
	standIns map[identity.NodeName]netip.Addr
	// addresses holds the IPs of all nodes in any etcd. Their probes are
	// answered (probe.go).
	addresses map[netip.Addr]bool
}

// knowNodes rebuilds book and admitted from the nodes of the local cluster and
// its peers.
func (g *Gossip) knowNodes() {
	a := &admission{
		nodes: make(map[identity.NodeName]netip.Addr, len(g.nodes)), addresses: make(map[netip.Addr]bool, len(g.nodes)),
	}
	a.indirect, a.standIns = map[string]bool{}, map[identity.NodeName]netip.Addr{}
	clear(g.book)
	g.sampled, g.ownNodes = nil, nil
	for _, n := range g.nodes {
		if n.Cluster == g.Self.Cluster {
			g.ownNodes = append(g.ownNodes, n.NodeName())
		}
		a.addresses[n.Address] = true
		if g.ours(n.Cluster) {
			g.book[n.NodeName()], a.nodes[n.NodeName()] = n, n.OwnAddress()
		}
		if n.Path.Indirect() {
			a.indirect[n.Cluster], a.standIns[n.NodeName()] = true, n.Address
		}
	}
	a.nodes[g.Self] = g.Address
	g.admitted.Store(a)
}

// forget drops all state about a former peer, so that it starts afresh if it
// returns.
func (g *Gossip) forget(cluster string, now time.Time) {
	for name := range g.book {
		if name.Cluster == cluster {
			g.coord.ForgetNode(name.String())
		}
	}
	for name := range g.facts {
		if name.Cluster == cluster {
			g.coord.ForgetNode(name.String())
		}
	}
	dropOf(g.facts, cluster)
	dropOf(g.verdicts, cluster)
	dropOf(g.private, cluster)
	dropOf(g.complete, cluster)
	dropOf(g.rows, cluster)
	maps.DeleteFunc(g.early, func(_ string, d Delta) bool { return d.Cluster == cluster })
	delete(g.reaches, cluster)
	delete(g.own.Votes, cluster)
	delete(g.unvoted, cluster)
	delete(g.own.RTTs, cluster)
	delete(g.own.Silent, cluster)
	g.own.Blocked = slices.DeleteFunc(slices.Clone(g.own.Blocked), func(c string) bool { return c == cluster })
	for name, f := range g.facts { // local speakers no longer report on it
		if name.Cluster == g.Self.Cluster {
			delete(f.Votes, cluster)
			delete(f.RTTs, cluster)
			delete(f.Silent, cluster)
		}
	}
	g.ledger.forget(cluster)
	g.detector.forget(cluster, now)
	if p := g.pools[meshPool]; p != nil {
		for _, name := range p.forget(cluster) {
			g.coord.ForgetNode(name.String())
		}
	}
	g.forgot = true
}

// dropOf removes the nodes of a cluster.
func dropOf[V any](m map[identity.NodeName]V, cluster string) {
	maps.DeleteFunc(m, func(n identity.NodeName, _ V) bool { return n.Cluster == cluster })
}

// catchUp syncs state with some local nodes, because this node ignored their
// updates about a new peer until it knew of that peer.
func (g *Gossip) catchUp() {
	p := g.pools[clusterPool]
	if p == nil {
		return
	}
	var others []identity.NodeName
	for _, name := range g.live() {
		if name != g.Self {
			others = append(others, name)
		}
	}
	g.meet(p, g.Port, speakersOf(others), Speakers)
}
