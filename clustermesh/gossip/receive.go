package gossip

import (
	"errors"
	"net/netip"
	"slices"
	"time"

	"causeway/identity"
)

func (g *Gossip) handle(e event) {
	switch e.kind {
	case evJoined:
		g.monitor.memberJoined(e)
		g.membersChanged(e.pool)
	case evLeft:
		g.monitor.memberLeft(e)
		g.membersChanged(e.pool)
	case evUpdated:
		g.membersChanged(e.pool)
	case evAcked:
		g.handleAck(e)
	case evDialed:
		if e.pool == meshPool && g.dir.isPeer(e.node.Cluster) {
			g.monitor.detector.cluster(e.node.Cluster, e.at).rtt.add(e.rtt, e.at)
		}
	case evEcho:
		g.monitor.detector.echoReplied(e.address, e.nonce, e.at)
		g.joiner.rejoin(e.address)
	case evMessage:
		g.handleMessage(e)
	case evState:
		g.deltas.handleState(e)
	}
}

func (g *Gossip) membersChanged(pool string) {
	g.dirty = true
	if pool == clusterPool {
		g.keys.notify() // a rotation waits only for live nodes
		g.readinessChanged()
	}
}

// handleAck handles a member's response to a memberlist probe.
func (g *Gossip) handleAck(e event) {
	if !g.dir.inMesh(e.node.Cluster) {
		return
	}
	if e.pool == meshPool && e.node.Cluster != g.Self.Cluster {
		g.monitor.detector.meshAlive(e.node.Cluster, e.rtt, e.at)
	}
	if err := g.coords.observe(e.node, e.payload, e.rtt); err != nil {
		g.Log.Debug("coordinate rejected", "node", e.node, "error", err)
	}
}

// handleMessage handles a message from another member.
func (g *Gossip) handleMessage(e event) {
	if len(e.payload) < 2 {
		return
	}
	var err error
	switch body := e.payload[1:]; e.payload[0] {
	case msgDeltas, msgSealed:
		var deltas []Delta
		if err = decode(body, &deltas); err == nil {
			for _, d := range deltas {
				g.admit(d, e.pool, e.at)
			}
		}
	case msgProbeRequest:
		var a probeRequest
		if err = decode(body, &a); err == nil {
			g.monitor.handleRequest(a, e.at)
		}
	case msgObservation:
		var o observation
		if err = decode(body, &o); err == nil {
			if err := g.monitor.handleObservation(o, e.at); err != nil {
				g.reject(o.From.Cluster, "observation of "+o.Subject.String(), err)
			}
		}
	case msgPull:
		var p pull
		if err = decode(body, &p); err == nil {
			g.deltas.handlePull(e.pool, p)
		}
	}
	if err != nil {
		g.Log.Debug("invalid message", "pool", e.pool, "error", err)
	}
}

// admit receives a delta at once if it concerns liveness, and otherwise queues it.
func (g *Gossip) admit(d Delta, via string, now time.Time) {
	switch {
	case d.isLiveness():
		g.receive(d, via, now)
	case g.dir.inMesh(d.Cluster) && g.deltas.ledger.isNew(&d):
		g.backlog.add(waitingDelta{Delta: d, via: via, at: now})
	}
}

// maxEarly limits the deltas that wait for their signer's node entry.
const maxEarly = 4096

// receive applies and forwards a delta from another member, if it is new and
// its signer is authorized.
func (g *Gossip) receive(d Delta, via string, now time.Time) {
	if !g.dir.inMesh(d.Cluster) || !g.deltas.ledger.isNew(&d) {
		return
	}
	if d.kind() == kindSealed && !d.isGrants() && !g.privacy.sealer.open(&d) {
		g.privacy.keepUnopened(d, now)
		return
	}
	if err := d.opened().authorize(); err != nil {
		g.reject(d.Cluster, d.Key, err)
		return
	}
	signer, known := g.dir.nodes[d.Signer()]
	if !known {
		if len(g.early) < maxEarly {
			g.early[d.Key] = d
		}
		return
	}
	if d.isObsoleteGrants(signer) {
		return // A member that has not seen the signer's new key yet still offers them.
	}
	if g.changesNothing(&d) {
		return
	}
	err := errors.Join(d.verify(signer.GossipKey), d.opened().authorizeAddress(signer.OwnPodCIDRs()))
	urgent := err == nil && g.isUrgent(&d)
	if err == nil {
		err = g.accept(d, now)
	}
	switch {
	case errors.Is(err, errAlreadyKnown):
		return
	case err != nil:
		g.reject(d.Cluster, d.Key, err)
		return
	case g.privacy.withholds(&d):
		return
	}
	if err := g.deltas.ledger.put(d, now); err != nil {
		g.reject(d.Cluster, d.Key, err)
		return
	}
	g.deltas.broadcast(d, via, urgent)
}

// changesNothing reports whether acceptEntry would ignore d, whose signature then needs no
// check. Until the ledgers agree, each sync offers all that etcd has delivered first again.
func (g *Gossip) changesNothing(d *Delta) bool {
	resealed := d.inner != nil && g.deltas.ledger.get(d.Key) != nil
	if !d.opened().isEntry() || d.Signer() == g.Self || resealed {
		return false
	}
	e := d.entry()
	known, gone := g.Known(e)
	return known && (!gone || e.Withdrawn)
}

// isUrgent reports whether a delta affects which backends are in service, or the
// next step of a key rotation.
func (g *Gossip) isUrgent(d *Delta) bool {
	if d.kind() != kindFacts {
		return d.kind() == kindVerdict
	}
	f, err := decodeFacts(d)
	return err == nil && urgentFacts(g.facts.byNode[d.Signer()], f)
}

// errAlreadyKnown means that an entry is already known from another source and need
// not be forwarded.
var errAlreadyKnown = errors.New("no news")

// accept applies a delta.
func (g *Gossip) accept(d Delta, now time.Time) error {
	if d.isGrants() {
		g.privacy.sealer.wraps.receive(&d)
		g.retryUnopened(now)
		return nil
	}
	switch d.kind() {
	case kindFacts:
		f, err := decodeFacts(&d)
		if err != nil {
			return err
		}
		return g.acceptFacts(d, f, now)
	case kindVerdict:
		v, err := decodeVerdict(&d)
		if err != nil {
			return err
		}
		return g.acceptVerdict(d, v)
	}
	return g.acceptEntry(d)
}

func (g *Gossip) acceptFacts(d Delta, f facts, now time.Time) error {
	if d.Signer() == g.Self {
		return errAlreadyKnown // from a previous incarnation
	}
	old := g.facts.byNode[d.Signer()]
	last := g.deltas.ledger.get(d.Key)
	restarted := last == nil || last.Incarnation != d.Incarnation
	if d.Cluster == g.Self.Cluster && (restarted || !old.Readiness.Equal(f.Readiness)) {
		g.readinessChanged()
	}
	if old.Speaker != f.Speaker {
		g.monitor.resetSamples()
	}
	// Most updates from other clusters only change RTTs, which affect no row
	// here.
	g.dirty = g.dirty || d.Cluster == g.Self.Cluster || urgentFacts(old, f)
	if d.Cluster == g.Self.Cluster && !slices.Equal(old.Keys, f.Keys) {
		defer g.keys.notify()
	}
	g.facts.put(&d, f, now)
	if old.Scoped != f.Scoped {
		g.updatePrivacy(now)
	}
	return nil
}

func (g *Gossip) acceptVerdict(d Delta, v verdict) error {
	subject, _ := d.subject()
	g.verdicts.put(subject, v)
	if subject == g.Self && v.State != identity.NodeAlive {
		// Refute the verdict once it is in the ledger.
		g.deferred.add(func() { g.refute() })
	}
	return nil
}

// refute announces that this node is alive.
func (g *Gossip) refute() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.verdicts.public[g.Self].State != identity.NodeAlive && !g.facts.own.Stopping {
		g.verdicts.issue(issueVerdict{subject: g.Self, state: identity.NodeAlive}, time.Now())
		g.wake()
	}
}

func (g *Gossip) acceptEntry(d Delta) error {
	e := d.entry()
	known, gone := g.Known(e)
	if d.Signer() == g.Self {
		if !known && !e.Withdrawn {
			// Another member holds an entry that this node no longer has.
			g.publishEntry(Delta{
				Key: e.Key, Incarnation: e.Incarnation, Sequence: e.Sequence, Withdrawn: true, last: e.Value,
			}, time.Now())
		}
		return errAlreadyKnown
	}
	if gone && !e.Withdrawn && d.Cluster == g.Self.Cluster && !g.privacy.withholds(&d) {
		// Send the stale entry to its owner, which then withdraws it
		// everywhere.
		g.pools.reply(clusterPool, netip.AddrPortFrom(g.dir.nodes[d.Signer()].Address, g.Port).String(),
			message(d.messageType(), []Delta{d}))
	}
	if held := g.deltas.ledger.get(d.Key); known && d.inner != nil && held != nil && !held.inner.newer(d.inner) {
		return nil // it was sealed again, and its new readers have yet to get it
	}
	if known || (!d.opened().clusterOwned() && e.Incarnation < g.facts.complete[d.Signer()].incarnation) {
		return errAlreadyKnown
	}
	g.deferred.add(func() { g.Deliver(e) })
	return nil
}

func (g *Gossip) reject(cluster, key string, reason error) {
	g.deferred.add(func() { g.Refused(cluster, "gossip: "+key, reason) })
}
