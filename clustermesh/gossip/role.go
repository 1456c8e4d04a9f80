package gossip

import (
	"maps"
	"slices"
	"time"

	"causeway/identity"
)

// changeRole joins or leaves the mesh pool, depending on whether this node is a
// speaker. Each node decides for itself, and nodes that know the same members
// agree.
func (g *Gossip) changeRole(now time.Time) {
	if now.Sub(g.started) < startTime && !g.chosenByAll() {
		return
	}
	speaker := len(g.Peers) > 0 && slices.Contains(speakersOf(g.candidates(now)), g.Self)
	if !speaker {
		delete(g.problem, meshPool)
	}
	p := g.pools[meshPool]
	switch {
	case speaker && p == nil && !g.closing[meshPool]:
		g.openMesh(now)
	case !speaker && (p != nil || g.own.Speaker):
		g.closeMesh(now)
	case speaker && p != nil && p.holds(g.ours):
		g.renewMesh(p)
	case speaker && p != nil:
		g.adaptMesh(p, now)
	}
}

// chosenByAll reports whether this node is a speaker no matter which other
// nodes are alive, which holds if it is one with all of them as candidates. It
// returns false until the cluster's nodes are known, which happens all at once,
// because an agent that knows no other node would always choose itself.
func (g *Gossip) chosenByAll() bool {
	all := []identity.NodeName{g.Self}
	for name := range g.book {
		if name.Cluster == g.Self.Cluster && name != g.Self {
			all = append(all, name)
		}
	}
	return len(all) > 1 && slices.Contains(speakersOf(all), g.Self)
}

// candidates returns the live nodes and those that memberlist has just declared
// dead. Most of the latter return at once, and the speakers should not change
// for that.
func (g *Gossip) candidates(now time.Time) []identity.NodeName {
	names := g.live()
	for name := range g.book {
		t := g.detector.targets[name]
		if name.Cluster == g.Self.Cluster && name != g.Self && t != nil && !t.member &&
			now.Sub(t.missing) < g.Timing.Patience &&
			now.Sub(g.started) > 2*g.Timing.Patience && g.stateOf(name) == identity.NodeAlive {
			names = append(names, name)
		}
	}
	return slices.DeleteFunc(names, func(n identity.NodeName) bool { return g.facts[n].Stopping })
}

func (g *Gossip) openMesh(now time.Time) {
	p, err := g.open(meshPool, g.MeshPort, MeshProfile(g.farthest()))
	if err != nil {
		// Status shows the error, and the next chores retry.
		g.problem[meshPool] = err.Error()
		return
	}
	delete(g.problem, meshPool)
	g.pools[meshPool] = p
	g.own.Speaker, g.own.Shared = true, true
	g.tellFacts(now)
	for cluster := range g.detector.clusters {
		g.detector.meshMembers(cluster, 0, false, now) // an earlier pool's members do not count
	}
	g.joinMissing()
}

// renewMesh reopens the mesh pool to drop the members of a former peer.
// memberlist can only drop a member by declaring it dead, which would spread to
// clusters that still peer with it. The departure is not announced: this node
// is back after a few lost packets, long before others declare it dead. The
// dropped members are rejected from then on.
func (g *Gossip) renewMesh(p *pool) {
	g.Log.Info("reopening the mesh gossip pool because a cluster left")
	g.closePool(p, false)
}

func (g *Gossip) closeMesh(now time.Time) {
	p := g.pools[meshPool]
	g.own.Speaker = false
	clear(g.own.Votes)
	clear(g.own.RTTs)
	clear(g.own.Silent)
	g.own.Coordinate, g.own.ClusterKeys, g.own.Blocked = nil, nil, nil
	g.tellFacts(now) // before leaving, so that the mesh pool gets it too
	clear(g.detector.clusters)
	if p != nil {
		g.closePool(p, true)
	}
}

// closePool leaves a pool in the background. A graceful leave takes up to a
// second.
func (g *Gossip) closePool(p *pool, announce bool) {
	delete(g.pools, p.name)
	g.closing[p.name] = true
	g.later(func() {
		g.closers.Go(func() {
			if err := p.close(announce); err != nil {
				g.Log.Warn("failed to close a gossip pool", "pool", p.name, "error", err)
			}
			g.closed(p.name)
			p.busy.Wait()
		})
	})
}

// closed allows a new pool to use the port.
func (g *Gossip) closed(pool string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	delete(g.closing, pool)
	g.chored = time.Time{}
	g.wakeUp()
}

// adaptMesh reopens the mesh pool if its timeouts no longer suit the RTT.
func (g *Gossip) adaptMesh(p *pool, now time.Time) {
	wanted := MeshProfile(g.farthest())
	if wanted == p.profile {
		g.measured = now
		return
	}
	// Ignore transient changes in latency.
	if now.Sub(g.measured) < 10*time.Second {
		return
	}
	g.Log.Info("adjusted the probe timeout to the mesh's RTT",
		"probeTimeout", wanted.ProbeTimeout, "before", p.profile.ProbeTimeout)
	g.measured = now
	g.closePool(p, true) // chores reopens it
}

// farthest returns the RTT to the farthest cluster, or 0 if none is known.
func (g *Gossip) farthest() (rtt time.Duration) {
	for _, r := range g.detector.clusters {
		rtt = max(rtt, r.rtt)
	}
	return rtt
}

// measureInterval is how often a speaker publishes its RTTs and coordinate,
// which change constantly.
const measureInterval = 30 * time.Second

// measure publishes the keys in use and, periodically, the RTTs and coordinate.
func (g *Gossip) measure(now time.Time) {
	g.own.Keys = fingerprints(g.keys)
	if g.own.Speaker {
		g.own.ClusterKeys = g.heldByAll()
		g.own.Blocked = g.blockedClusters(now)
		g.measureRTTs(now)
	}
	g.tellFacts(now)
}

func (g *Gossip) measureRTTs(now time.Time) {
	due := now.Sub(g.told) >= measureInterval
	for cluster, r := range g.detector.clusters {
		if us := uint32(r.rtt.Microseconds()); us > 0 && (due || g.own.RTTs[cluster] == 0) {
			g.own.RTTs[cluster] = us
		}
	}
	maps.DeleteFunc(g.own.RTTs, func(c string, _ uint32) bool { return g.detector.clusters[c] == nil })
	if due {
		g.told = now
		g.own.Coordinate = wire(g.coord.GetCoordinate())
	}
}

// blockedClusters returns the clusters that have members in the mesh pool, none
// of which responds to this node over UDP.
func (g *Gossip) blockedClusters(now time.Time) (clusters []string) {
	p := g.pools[meshPool]
	if p == nil {
		return nil
	}
	blocked := p.udpBlocked(now)
	heard := map[string]bool{}
	for name := range p.snapshot() {
		heard[name.Cluster] = heard[name.Cluster] || !slices.Contains(blocked, name)
	}
	for cluster, ok := range heard {
		if !ok && cluster != g.Self.Cluster && g.ours(cluster) {
			clusters = append(clusters, cluster)
		}
	}
	slices.Sort(clusters)
	return clusters
}
