package gossip

import (
	"maps"
	"slices"
	"time"

	"causeway/identity"
)

// speakerRole decides whether this node is a speaker, and keeps the mesh pool open
// and tuned to the RTT while it is.
type speakerRole struct {
	cfg      *Config
	dir      *directory
	pools    *poolSet
	facts    *factStore
	verdicts *verdictStore
	detector *detector
	coords   *coordinates
	joiner   *joiner

	// err is why the mesh pool could not be opened.
	err error
	// profileMatched is when the mesh pool's timeouts last matched the RTT.
	profileMatched time.Time
	rttsPublished  time.Time
}

// update joins or leaves the mesh pool, depending on whether this node is a
// speaker. Each node decides for itself, and nodes that know the same members
// agree.
func (s *speakerRole) update(now time.Time) {
	if now.Sub(s.pools.started) < startupGrace && !s.alwaysChosen() {
		return
	}
	speaker := len(s.cfg.Peers) > 0 && slices.Contains(speakersOf(s.candidates(now)), s.cfg.Self)
	if !speaker {
		s.err = nil
	}
	p := s.pools.active[meshPool]
	switch {
	case speaker && p == nil && !s.pools.closing[meshPool]:
		s.openMesh(now)
	case !speaker && (p != nil || s.facts.own.Speaker):
		s.closeMesh(now)
	case speaker && p != nil && p.hasStaleMembers(s.dir.inMesh):
		s.reopenMesh(p)
	case speaker && p != nil:
		s.adaptMesh(p, now)
	}
}

// alwaysChosen reports whether this node is a speaker no matter which other
// nodes are alive, which holds if it is one with all of them as candidates. It
// returns false until the cluster's nodes are known, which happens all at once,
// because an agent that knows no other node would always choose itself.
func (s *speakerRole) alwaysChosen() bool {
	all := []identity.NodeName{s.cfg.Self}
	for name := range s.dir.nodes {
		if name.Cluster == s.cfg.Self.Cluster && name != s.cfg.Self {
			all = append(all, name)
		}
	}
	return len(all) > 1 && slices.Contains(speakersOf(all), s.cfg.Self)
}

// candidates returns the live nodes and those that memberlist has just declared
// dead. Most of the latter return at once, and the speakers should not change
// for that.
func (s *speakerRole) candidates(now time.Time) []identity.NodeName {
	names := s.pools.live()
	for name := range s.dir.nodes {
		t := s.detector.targets[name]
		if name.Cluster == s.cfg.Self.Cluster && name != s.cfg.Self && t != nil && !t.member &&
			now.Sub(t.missingSince) < s.cfg.Timing.Patience &&
			now.Sub(s.pools.started) > 2*s.cfg.Timing.Patience && s.verdicts.stateOf(name) == identity.NodeAlive {
			names = append(names, name)
		}
	}
	return slices.DeleteFunc(names, func(n identity.NodeName) bool { return s.facts.byNode[n].Stopping })
}

func (s *speakerRole) openMesh(now time.Time) {
	p, err := s.pools.open(meshPool, s.cfg.MeshPort, MeshProfile(s.maxRTT()))
	if err != nil {
		// Status shows the error, and the next update retries.
		s.err = err
		return
	}
	s.err = nil
	s.pools.active[meshPool] = p
	s.facts.own.Speaker, s.facts.own.Shared = true, true
	s.facts.publish(now)
	for cluster := range s.detector.clusters {
		s.detector.meshMembers(cluster, 0, false, now) // an earlier pool's members do not count
	}
	s.joiner.joinMissing()
}

// reopenMesh reopens the mesh pool to drop the members of a former peer.
// memberlist can only drop a member by declaring it dead, which would spread to
// clusters that still peer with it. The departure is not announced: this node
// is back after a few lost packets, long before others declare it dead. The
// dropped members are rejected from then on.
func (s *speakerRole) reopenMesh(p *pool) {
	s.cfg.Log.Info("reopening the mesh gossip pool because a cluster left")
	s.pools.leave(p, false)
}

func (s *speakerRole) closeMesh(now time.Time) {
	p := s.pools.active[meshPool]
	s.facts.own.Speaker = false
	clear(s.facts.own.Votes)
	clear(s.facts.own.RTTs)
	clear(s.facts.own.Silent)
	s.facts.own.Coordinate, s.facts.own.ClusterKeys, s.facts.own.Blocked = nil, nil, nil
	s.facts.publish(now) // before leaving, so that the mesh pool gets it too
	clear(s.detector.clusters)
	if p != nil {
		s.pools.leave(p, true)
	}
}

// adaptMesh reopens the mesh pool if its timeouts no longer suit the RTT.
func (s *speakerRole) adaptMesh(p *pool, now time.Time) {
	wanted := MeshProfile(s.maxRTT())
	if wanted == p.profile {
		s.profileMatched = now
		return
	}
	// Ignore transient changes in latency.
	if now.Sub(s.profileMatched) < 10*time.Second {
		return
	}
	s.cfg.Log.Info("adjusted the probe timeout to the mesh's RTT",
		"probeTimeout", wanted.ProbeTimeout, "before", p.profile.ProbeTimeout)
	s.profileMatched = now
	s.pools.leave(p, true) // the next update reopens it
}

// maxRTT returns the RTT to the farthest cluster, or 0 if none is known.
func (s *speakerRole) maxRTT() (rtt time.Duration) {
	for _, r := range s.detector.clusters {
		rtt = max(rtt, r.rtt)
	}
	return rtt
}

// measureInterval is how often a speaker publishes its RTTs and coordinate,
// which change constantly.
const measureInterval = 30 * time.Second

// updateRTTs copies new RTTs to this node's facts, and periodically all RTTs and
// the coordinate.
func (s *speakerRole) updateRTTs(now time.Time) {
	due := now.Sub(s.rttsPublished) >= measureInterval
	for cluster, r := range s.detector.clusters {
		if us := uint32(r.rtt.Microseconds()); us > 0 && (due || s.facts.own.RTTs[cluster] == 0) {
			s.facts.own.RTTs[cluster] = us
		}
	}
	maps.DeleteFunc(s.facts.own.RTTs, func(c string, _ uint32) bool { return s.detector.clusters[c] == nil })
	if due {
		s.rttsPublished = now
		s.facts.own.Coordinate = s.coords.own()
	}
}
