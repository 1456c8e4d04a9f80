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
// and zones agree.
func (s *speakerRole) update(now time.Time) {
	if now.Sub(s.pools.started) < startupGrace && !s.alwaysChosen() {
		return
	}
	speaker := len(s.cfg.Peers) > 0 && slices.Contains(spreadSpeakers(s.candidates(now), s.zoneOf), s.cfg.Self)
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
	for _, name := range s.dir.local {
		if name != s.cfg.Self {
			all = append(all, name)
		}
	}
	rank := slices.Index(speakersOf(all), s.cfg.Self)
	// The other nodes' zones are not known yet.
	return len(all) > 1 && (rank == 0 || (rank > 0 && (s.facts.own.Zone == "" || len(all) <= Speakers)))
}

func (s *speakerRole) zoneOf(name identity.NodeName) string {
	if name == s.cfg.Self {
		return s.facts.own.Zone
	}
	return s.facts.byNode[name].Zone
}

// candidates returns the live nodes and those that memberlist has just declared
// dead. Most of the latter return at once, and the speakers should not change
// for that.
func (s *speakerRole) candidates(now time.Time) []identity.NodeName {
	names := s.pools.live()
	for _, name := range s.dir.local {
		t := s.detector.targets[name]
		if name != s.cfg.Self && t != nil && !t.member &&
			now.Sub(t.missingSince) < s.cfg.Timing.MissingGrace &&
			now.Sub(s.pools.started) > 2*s.cfg.Timing.MissingGrace && s.verdicts.stateOf(name) == identity.NodeAlive {
			names = append(names, name)
		}
	}
	return slices.DeleteFunc(names, func(n identity.NodeName) bool { return s.facts.byNode[n].Stopping })
}

func (s *speakerRole) openMesh(now time.Time) {
	p, err := s.pools.open(meshPool, s.cfg.MeshPort, MeshProfile(s.maxRTT(now)))
	if err != nil {
		// Status shows the error, and the next update retries.
		s.err = err
		return
	}
	s.err = nil
	s.profileMatched = now
	s.pools.active[meshPool] = p
	s.facts.own.Speaker = true
	s.facts.own.Shared = true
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
	s.facts.own.Coordinate = nil
	s.facts.own.ClusterKeys = nil
	s.facts.own.Blocked = nil
	s.facts.publish(now) // before leaving, so that the mesh pool gets it too
	clear(s.detector.clusters)
	if p != nil {
		s.pools.leave(p, true)
	}
}

// profileDelay is how long the mesh pool keeps timeouts that work, but do not suit
// the RTT.
const profileDelay = 10 * time.Second

// adaptMesh reopens the mesh pool if its timeouts no longer suit the RTT. As in
// reopenMesh, the other members do not notice.
func (s *speakerRole) adaptMesh(p *pool, now time.Time) {
	rtt := s.maxRTT(now)
	wanted := MeshProfile(rtt)
	// The margin keeps an RTT near the limit of two profiles from alternating them.
	if wanted == p.profile || MeshProfile(rtt*5/4) == p.profile {
		s.profileMatched = now
		return
	}
	if !tooFar(rtt, p.profile) && now.Sub(s.profileMatched) < profileDelay {
		return
	}
	s.cfg.Log.Info("adjusted the probe timeout to the mesh's RTT",
		"probeTimeout", wanted.ProbeTimeout, "before", p.profile.ProbeTimeout)
	s.pools.leave(p, false) // the next update reopens it
}

// tooFar reports whether a profile's probes are about to time out at an RTT, and
// another profile's would not.
func tooFar(rtt time.Duration, p Profile) bool {
	return rtt > p.ProbeTimeout*3/4 && MeshProfile(rtt) != p
}

// needsUpdate reports whether update should run now, before the mesh pool accuses
// distant members.
func (s *speakerRole) needsUpdate(now time.Time) bool {
	p := s.pools.active[meshPool]
	return p != nil && tooFar(s.measuredRTT(now), p.profile)
}

// measuredRTT returns this node's highest RTT to a peer, or 0 if none is known.
func (s *speakerRole) measuredRTT(now time.Time) (rtt time.Duration) {
	for _, r := range s.detector.clusters {
		rtt = max(rtt, r.rtt.confirmed(now))
	}
	return rtt
}

// maxRTT is like measuredRTT, but uses the other local speakers' measurements for
// the peers that this node has not measured yet.
func (s *speakerRole) maxRTT(now time.Time) time.Duration {
	rtt := s.measuredRTT(now)
	for _, name := range s.dir.local {
		for cluster, us := range s.facts.byNode[name].RTTs {
			r := s.detector.clusters[cluster]
			if name != s.cfg.Self && s.dir.isPeer(cluster) && (r == nil || r.rtt.confirmed(now) == 0) {
				rtt = max(rtt, time.Duration(us)*time.Microsecond)
			}
		}
	}
	return rtt
}

// A speaker publishes its RTTs and coordinate, which change constantly, every
// measureInterval times the number of peers, since every node of the mesh handles
// that update. An RTT that has changed by 1/rttChange is published at once.
const (
	measureInterval = 30 * time.Second
	rttChange       = 6
)

// updateRTTs copies the RTTs and the coordinate to this node's facts.
func (s *speakerRole) updateRTTs(now time.Time) {
	due := now.Sub(s.rttsPublished) >= measureInterval*time.Duration(max(len(s.cfg.Peers), 1))
	for cluster, r := range s.detector.clusters {
		old := time.Duration(s.facts.own.RTTs[cluster]) * time.Microsecond
		changed := old == 0 || (r.rtt.value-old).Abs() > old/rttChange+rttNoise
		if us := uint32(r.rtt.value.Microseconds()); us > 0 && (due || changed) {
			s.facts.own.RTTs[cluster] = us
		}
	}
	maps.DeleteFunc(s.facts.own.RTTs, func(c string, _ uint32) bool { return s.detector.clusters[c] == nil })
	if due {
		s.rttsPublished = now
		s.facts.own.Coordinate = s.coords.own()
	}
}

// SetZone sets this node's topology zone, or "" for none. A cluster's speakers are
// spread over its zones.
func (g *Gossip) SetZone(zone string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.facts.own.Zone != zone {
		g.facts.own.Zone = zone
		g.lastMaintenance = time.Time{} // publishes it
		g.wake()
	}
}

// blockedBy returns, by peer, the local speakers that cannot reach it over UDP.
func (s *speakerRole) blockedBy() map[string][]string {
	by := map[string][]string{}
	for _, name := range s.pools.live() {
		f := s.facts.byNode[name]
		if !f.Speaker {
			continue
		}
		for _, cluster := range f.Blocked {
			if s.dir.isPeer(cluster) {
				by[cluster] = append(by[cluster], name.Node)
			}
		}
	}
	for _, speakers := range by {
		slices.Sort(speakers)
	}
	return by
}
