package gossip

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"

	"causeway/identity"
)

// joiner chooses the nodes through which to join the pools, and contacts those
// that should be members but are not.
type joiner struct {
	cfg      *Config
	dir      *directory
	pools    *poolSet
	facts    *factStore
	verdicts *verdictStore
	deferred *callQueue
}

// joinMissing joins nodes that are missing from the pools. It joins a few at a
// time, so that no node is contacted by many at once.
func (j *joiner) joinMissing() {
	if p := j.pools.active[clusterPool]; p != nil {
		local := func(n identity.NodeName) bool { return n.Cluster == j.cfg.Self.Cluster }
		j.pools.join(p, j.cfg.Port, j.absent(p, local), 3)
	}
	p := j.pools.active[meshPool]
	if p == nil {
		return
	}
	members := p.snapshot()
	for _, cluster := range j.cfg.Peers {
		met := slices.ContainsFunc(slices.Collect(maps.Keys(members)), func(n identity.NodeName) bool {
			return n.Cluster == cluster
		})
		if met {
			continue
		}
		candidates := j.absent(p, func(n identity.NodeName) bool { return n.Cluster == cluster })
		j.pools.join(p, j.cfg.MeshPort, j.speakersFirst(cluster, candidates), 3)
	}
	j.pools.join(p, j.cfg.MeshPort, j.absent(p, func(n identity.NodeName) bool {
		return n.Cluster == j.cfg.Self.Cluster && j.facts.byNode[n].Speaker
	}), 2)
}

// speakersFirst sorts a cluster's nodes: first the announced speakers, then
// those that would be speakers if all nodes were alive and had no zone. The first
// of those is one with any zones.
func (j *joiner) speakersFirst(cluster string, names []identity.NodeName) []identity.NodeName {
	var all []identity.NodeName
	for name := range j.dir.nodes {
		if name.Cluster == cluster {
			all = append(all, name)
		}
	}
	chosen := speakersOf(all)
	rank := func(name identity.NodeName) int {
		switch {
		case j.facts.byNode[name].Speaker:
			return 0
		case slices.Contains(chosen, name):
			return 1
		}
		return 2
	}
	slices.SortStableFunc(names, func(a, b identity.NodeName) int { return cmp.Compare(rank(a), rank(b)) })
	return names
}

// absent returns the nodes that are not members of p, in random order. Suspect
// and dead nodes are included only one time in five.
func (j *joiner) absent(p *pool, of func(identity.NodeName) bool) (names []identity.NodeName) {
	members := p.snapshot()
	for name := range j.dir.nodes {
		_, member := members[name]
		state := j.verdicts.stateOf(name)
		dead := state == identity.NodeSuspect || state == identity.NodeDead
		if !member && of(name) && name != j.cfg.Self && (!dead || rand.IntN(5) == 0) {
			names = append(names, name)
		}
	}
	rand.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return names
}

// rejoin contacts a local node that is not a member but whose datapath
// responds, because its agent may be back.
func (j *joiner) rejoin(address netip.Addr) {
	p := j.pools.active[clusterPool]
	for name, n := range j.dir.nodes {
		if n.Address == address && name.Cluster == j.cfg.Self.Cluster && p != nil && !p.has(name) {
			if v := j.verdicts.stateOf(name); v == identity.NodeSuspect || v == identity.NodeDead {
				j.deferred.add(func() { p.join(name, address, j.cfg.Port) })
			}
			return
		}
	}
}

// catchUp syncs state with some local nodes, because this node ignored their
// updates about a new peer until it knew of that peer.
func (j *joiner) catchUp() {
	p := j.pools.active[clusterPool]
	if p == nil {
		return
	}
	var others []identity.NodeName
	for _, name := range j.pools.live() {
		if name != j.cfg.Self {
			others = append(others, name)
		}
	}
	j.pools.join(p, j.cfg.Port, speakersOf(others), Speakers)
}
