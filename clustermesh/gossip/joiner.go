package gossip

import (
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
		j.pools.join(p, j.cfg.Port, j.absent(p, j.dir.local), 3)
	}
	p := j.pools.active[meshPool]
	if p == nil {
		return
	}
	met := map[string]bool{}
	for name := range p.snapshot() {
		met[name.Cluster] = true
	}
	for _, cluster := range j.cfg.Peers {
		if !met[cluster] {
			j.pools.join(p, j.cfg.MeshPort, j.speakersFirst(cluster, j.absent(p, j.dir.byCluster[cluster])), 3)
		}
	}
	speakers := slices.DeleteFunc(slices.Clone(j.dir.local), func(n identity.NodeName) bool {
		return !j.facts.byNode[n].Speaker
	})
	j.pools.join(p, j.cfg.MeshPort, j.absent(p, speakers), 2)
}

// speakersFirst sorts a cluster's nodes: first the announced speakers, then
// those that would be speakers if all nodes were alive and had no zone. The first
// of those is one with any zones.
func (j *joiner) speakersFirst(cluster string, names []identity.NodeName) []identity.NodeName {
	chosen := j.dir.defaultSpeakers(cluster)
	var announced, likely, others []identity.NodeName
	for _, name := range names {
		switch {
		case j.facts.byNode[name].Speaker:
			announced = append(announced, name)
		case slices.Contains(chosen, name):
			likely = append(likely, name)
		default:
			others = append(others, name)
		}
	}
	return slices.Concat(announced, likely, others)
}

// absent returns the candidates that are not members of p, in random order. Suspect
// and dead nodes are included only one time in five.
func (j *joiner) absent(p *pool, candidates []identity.NodeName) (names []identity.NodeName) {
	members := p.snapshot()
	for _, name := range candidates {
		if _, member := members[name]; member || name == j.cfg.Self {
			continue
		}
		state := j.verdicts.stateOf(name)
		if dead := state == identity.NodeSuspect || state == identity.NodeDead; !dead || rand.IntN(5) == 0 {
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
	for _, name := range j.dir.local {
		if p != nil && j.dir.nodes[name].Address == address && !p.has(name) {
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
