package gossip

import (
	"net/netip"
	"time"

	"causeway/identity"
)

// monitor connects the detector to the rest of the package. It supplies the
// detector's events and input, and performs the actions that it returns.
type monitor struct {
	cfg      *Config
	dir      *directory
	pools    *poolSet
	facts    *factStore
	verdicts *verdictStore
	deferred *callQueue

	detector *detector
	lastStep time.Time
	// sampled caches the result of samples for each cluster.
	sampled map[string]map[identity.NodeName]netip.Addr
}

// step runs the detector. It reports whether any node or cluster needs close
// monitoring.
func (m *monitor) step(now time.Time) bool {
	if now.Sub(m.lastStep) < stepInterval/2 {
		return true
	}
	m.lastStep = now
	w := m.input(now)
	actions := m.detector.tick(w, now)
	for _, action := range actions {
		m.perform(action, now)
	}
	return m.detector.busy(w, now)
}

func (m *monitor) perform(action any, now time.Time) {
	switch a := action.(type) {
	case sendEcho:
		m.deferred.add(func() {
			if err := m.cfg.Echo(a.to, a.nonce); err != nil {
				m.cfg.Log.Debug("failed to send a probe", "to", a.to, "error", err)
			}
		})
	case sendRequest:
		m.sendRequest(a)
	case sendObservation:
		a.observation.sign(m.cfg.SigningKey)
		msg := message(msgObservation, &a.observation)
		if p := m.pools.byAddress(a.replyTo); p != nil && m.dir.knownAddress(a.replyTo) {
			m.deferred.add(func() { p.send(a.replyTo, msg) })
		}
	case issueVerdict:
		m.verdicts.issue(a, now)
		m.cfg.Log.Info("node", "subject", a.subject, "state", a.state, "reason", a.reason, "alone", a.private)
	case castVote:
		m.facts.own.Votes[a.cluster] = a.state
		delete(m.sampled, a.cluster)
		delete(m.facts.own.Silent, a.cluster)
		if len(a.unresponsive) > 0 {
			m.facts.own.Silent[a.cluster] = a.unresponsive
		}
		m.facts.publish(now)
		m.cfg.Log.Info("cluster", "subject", a.cluster, "state", a.state)
	}
}

func (m *monitor) sendRequest(a sendRequest) {
	name := clusterPool
	port := m.cfg.Port
	if a.to.Cluster != m.cfg.Self.Cluster {
		name = meshPool
		port = m.cfg.MeshPort
	}
	p := m.pools.active[name]
	n := m.dir.nodes[a.to]
	if p == nil || !n.Address.IsValid() {
		return
	}
	msg := message(msgProbeRequest, &probeRequest{
		From: m.cfg.Self, Subject: a.subject, ReplyTo: m.dir.ownAddress(name),
	})
	m.deferred.add(func() { p.send(netip.AddrPortFrom(n.Address, port).String(), msg) })
}

// input returns the detector's input for one tick.
func (m *monitor) input(now time.Time) detectorInput {
	w := detectorInput{nodes: map[identity.NodeName]nodeInfo{}, live: m.pools.live()}
	for _, name := range m.dir.local {
		n := m.dir.nodes[name]
		f := m.facts.byNode[name]
		if n.GossipKey == nil {
			continue
		}
		w.nodes[name] = nodeInfo{
			address: n.Address, verdict: m.verdicts.publicState(name),
			since:   time.UnixMilli(m.verdicts.current(name).Since),
			private: m.verdicts.private[name].State, draining: f.Draining, stopping: f.Stopping,
		}
	}
	if now.Sub(m.pools.started) < startupGrace {
		w.nodes = nil // missing nodes may be about to join
	}
	p := m.pools.active[meshPool]
	if p == nil {
		return w
	}
	for name := range p.snapshot() {
		if name.Cluster != m.cfg.Self.Cluster {
			w.helpers = append(w.helpers, name)
		}
	}
	w.samples = make(map[string]map[identity.NodeName]netip.Addr, len(m.cfg.Peers))
	for _, cluster := range m.cfg.Peers {
		w.samples[cluster] = m.samples(cluster)
		if m.facts.own.Votes[cluster] == identity.Unreachable && m.cfg.LinkDown != nil && m.cfg.LinkDown(cluster) {
			w.linkDown = append(w.linkDown, cluster)
		}
	}
	return w
}

func (m *monitor) memberJoined(e event) {
	if e.pool == clusterPool {
		m.detector.joined(e.node, e.at)
		return
	}
	if m.dir.isPeer(e.node.Cluster) {
		m.detector.meshMembers(e.node.Cluster, m.pools.meshMembers(e.node.Cluster), false, e.at)
	}
}

func (m *monitor) memberLeft(e event) {
	if e.pool == clusterPool {
		var accused time.Duration
		if p := m.pools.active[clusterPool]; p != nil && !m.facts.byNode[e.node].Stopping {
			accused = p.profile.Accused(p.size() + 1)
		}
		m.detector.left(e.node, accused, e.at)
		return
	}
	if m.dir.isPeer(e.node.Cluster) {
		m.detector.meshMembers(e.node.Cluster, m.pools.meshMembers(e.node.Cluster), true, e.at)
	}
}

func (m *monitor) handleRequest(a probeRequest, now time.Time) {
	a.ReplyTo = m.dir.replyAddress(a.From, a.ReplyTo)
	n, known := m.dir.nodes[a.Subject]
	if _, member := m.dir.nodes[a.From]; !known || !member || a.Subject == m.cfg.Self ||
		!m.dir.knownAddress(a.ReplyTo) {
		return
	}
	m.detector.probeRequested(a.Subject, n.Address, a.ReplyTo, now)
}

// handleObservation records another node's observation of a local node. It
// returns an error if the signature is invalid.
func (m *monitor) handleObservation(o observation, now time.Time) error {
	from, known := m.dir.nodes[o.From]
	if _, subject := m.dir.nodes[o.Subject]; !known || !subject || o.Subject.Cluster != m.cfg.Self.Cluster {
		return nil
	}
	if err := o.verify(from.GossipKey); err != nil {
		return err
	}
	m.detector.observed(o, now)
	return nil
}

// sampleSize is the number of nodes in another cluster that get echoes: its
// speakers, and some other nodes that may fail independently. If the cluster
// has no agent left to detect failures, up to sampleAll nodes get them.
const (
	sampleSize = 5
	sampleAll  = 256
)

// samples returns the nodes whose datapaths represent another cluster.
func (m *monitor) samples(cluster string) map[identity.NodeName]netip.Addr {
	if known, ok := m.sampled[cluster]; ok {
		return known
	}
	var speakers, others []identity.NodeName
	for _, name := range m.dir.byCluster[cluster] {
		if m.facts.byNode[name].Speaker {
			speakers = append(speakers, name)
		} else {
			others = append(others, name)
		}
	}
	out := map[identity.NodeName]netip.Addr{}
	chosen := speakersOf(speakers)
	size := sampleSize
	if m.facts.own.Votes[cluster] == identity.ReachControlPlaneDown {
		size = sampleAll
	}
	for _, name := range append(chosen, rendezvous("sample", others, size-len(chosen))...) {
		out[name] = m.dir.nodes[name].Address
	}
	if m.sampled == nil {
		m.sampled = map[string]map[identity.NodeName]netip.Addr{}
	}
	m.sampled[cluster] = out
	return out
}

// resetSamples must be called when the nodes or their speaker roles change.
func (m *monitor) resetSamples() { m.sampled = nil }
