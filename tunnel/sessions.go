package tunnel

import (
	"bytes"
	"math/rand/v2"
	"net/netip"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
)

// WireGuard's timers ("WireGuard: Next Generation Kernel Network Tunnel",
// section 6.1): the age at which a session stops carrying packets, and the
// interval between handshake attempts.
const (
	rejectAfter  = 180 * time.Second
	rekeyTimeout = 5 * time.Second
)

// Handshake scheduling. Crossing initiations cancel each other, and WireGuard
// retries a canceled or lost one only after rekeyTimeout. So the side with the
// larger key lets the other go first, and a peer without a session is removed
// and re-added, which allows an immediate retry.
const (
	initiatorHeadStart  = 500 * time.Millisecond
	minHandshakeBackoff = time.Second
	maxHandshakeBackoff = 10 * time.Second
	initiationBatch     = 200 // initiations per batch, to spread out the responses
	batchInterval       = 20 * time.Millisecond
	maxInitiationBatch  = 2000             // batch limit when polls are slow
	triggerKeepalive    = 25 * time.Second // arbitrary: enabling keepalive triggers a handshake
)

// session is the state of one peer on a slot's device.
type session struct {
	established bool
	handshake   time.Time // time of the last handshake
	received    int64     // bytes
	sent        int64     // bytes
	// failingSince is when packets were first sent on the expired session, or zero.
	failingSince time.Time
	// attempts counts the handshake attempts without a session. due is the time of
	// the next attempt, or zero if none is scheduled.
	attempts int
	due      time.Time
}

// update updates x from the device's peer, and reports whether it has a session.
func (x *session) update(have *wgtypes.Peer, now time.Time) bool {
	if have.LastHandshakeTime.Unix() <= 0 {
		return false
	}
	if !have.LastHandshakeTime.Equal(x.handshake) || now.Sub(have.LastHandshakeTime) < rejectAfter {
		x.failingSince = time.Time{}
		return true
	}
	// The first packet renews an idle session. If that fails, the session is lost.
	if have.TransmitBytes > x.sent && x.failingSince.IsZero() {
		x.failingSince = now
	}
	return x.established && (x.failingSince.IsZero() || now.Sub(x.failingSince) < rekeyTimeout)
}

// sessionTracker schedules the handshakes of the slots' sessions, and publishes
// their state. WireGuard.mu guards it.
type sessionTracker struct {
	keepalive time.Duration
	peers     *peers
	saved     *peersFile // persists learned endpoints
	view      *view
}

// observe records the device's state for a desired peer.
func (t *sessionTracker) observe(s *slot, p *peer, have *wgtypes.Peer, now time.Time) {
	x, known := s.sessions[p.key]
	if !known {
		x = &session{}
		s.sessions[p.key] = x
	}
	established := x.update(have, now)
	x.handshake, x.received, x.sent = have.LastHandshakeTime, have.ReceiveBytes, have.TransmitBytes
	if have.Endpoint != nil && established {
		t.learnEndpoint(p, have.Endpoint.AddrPort(), now)
	}
	switch {
	case established:
		x.attempts, x.due = 0, time.Time{}
	case x.established || !known:
		x.attempts, x.due = 0, s.firstAttempt(p, now)
		s.polls.speedUp()
	}
	x.established = established
	t.view.set(pair{p.node, s.number, p.remote}, established)
}

// learnEndpoint records the source address of a peer's packets.
func (t *sessionTracker) learnEndpoint(p *peer, from netip.AddrPort, now time.Time) {
	from = netip.AddrPortFrom(from.Addr().Unmap(), from.Port())
	if from == p.endpoint || p.relayed {
		from = netip.AddrPort{}
	}
	if p.learned != from {
		p.learned = from
		t.saved.markDirty(now)
	}
}

// expect starts waiting for a newly added peer's session. initiated means that the
// handshake was already initiated.
func (t *sessionTracker) expect(s *slot, p *peer, now time.Time, initiated bool) {
	x := &session{}
	if initiated {
		x.attempts, x.due = 1, s.nextAttempt(p, 1, now)
	} else {
		x.due = s.firstAttempt(p, now)
	}
	s.sessions[p.key] = x
	s.polls.speedUp()
	t.view.set(pair{p.node, s.number, p.remote}, false)
}

// initiatesFirst reports whether this side initiates first.
func (s *slot) initiatesFirst(p *peer) bool { return bytes.Compare(s.public[:], p.key[:]) < 0 }

// firstAttempt returns when to initiate the first handshake. After a device is
// recreated, its peers probably still hold the old session and will not initiate.
func (s *slot) firstAttempt(p *peer, now time.Time) time.Time {
	if !p.currentEndpoint().IsValid() {
		return time.Time{}
	}
	if s.initiatesFirst(p) || s.fresh && !s.newKey {
		return now
	}
	return now.Add(initiatorHeadStart)
}

// nextAttempt returns when to retry, given the number of attempts so far.
func (s *slot) nextAttempt(p *peer, attempts int, now time.Time) time.Time {
	if !p.currentEndpoint().IsValid() {
		return time.Time{}
	}
	wait := min(minHandshakeBackoff<<max(min(attempts-2, 10), 0), maxHandshakeBackoff)
	if !s.initiatesFirst(p) {
		wait += initiatorHeadStart
	}
	return now.Add(wait + rand.N(wait/10))
}

// move records that a peer's key has moved to another of its node's slots.
func (t *sessionTracker) move(s *slot, c changedPeer) {
	x := s.sessions[c.old.key]
	t.view.set(pair{c.old.node, s.number, c.old.remote}, false)
	t.view.set(pair{c.new.node, s.number, c.new.remote}, x != nil && x.established)
}

// drop forgets a peer's session.
func (t *sessionTracker) drop(s *slot, p *peer) {
	delete(s.sessions, p.key)
	t.view.set(pair{p.node, s.number, p.remote}, false)
}

// reset discards the sessions of a removed device.
func (t *sessionTracker) reset(s *slot) {
	for key := range s.sessions {
		if p := t.peers.byKey[key]; p != nil {
			t.view.set(pair{p.node, s.number, p.remote}, false)
		}
	}
	s.sessions = map[identity.WireGuardKey]*session{}
	s.polls = pollSchedule{}
}

// initiate initiates the handshakes that are due. Retries re-add the peer, so they
// run only if polled is set, meaning that the device was just polled.
func (t *sessionTracker) initiate(s *slot, polled bool, now time.Time) error {
	var list []wgtypes.PeerConfig
	initiated, limit := 0, initiationBatch
	if polled {
		// Slow polls are infrequent, so use larger batches.
		limit = min(initiationBatch*max(1, int(pollTimeDivisor*s.polls.cost/batchInterval)), maxInitiationBatch)
	}
	for key, x := range s.sessions {
		if x.due.IsZero() || x.due.After(now) || x.attempts > 0 && !polled {
			continue
		}
		p := t.peers.byKey[key]
		if p == nil {
			continue
		}
		if initiated == limit {
			x.due = later(x.due, now.Add(batchInterval))
			continue
		}
		initiated++
		if x.attempts == 0 {
			list = append(list, p.initiation(t.keepalive)...)
		} else {
			list = append(list, p.reinitiation(x.attempts, t.keepalive)...)
			x.handshake, x.sent, x.received = time.Time{}, 0, 0
		}
		x.attempts++
		x.due = s.nextAttempt(p, x.attempts, now)
	}
	if initiated > 0 {
		s.polls.speedUp()
	}
	return s.set(wgtypes.Config{Peers: list})
}

// Renew restarts the sessions with an unresponsive node that have had no
// handshake since the given time. A new handshake then proves that WireGuard
// packets pass in both directions. Call it repeatedly: it holds off while it is
// the other node's turn to initiate.
func (w *WireGuard) Renew(node identity.NodeName, since time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n, now := w.peers.nodes[node], time.Now()
	if n == nil {
		return
	}
	for _, s := range w.inUse() {
		var list []wgtypes.PeerConfig
		for _, p := range n.peers {
			x := s.sessions[p.key]
			// Peers without a session are already being retried.
			if !s.ready || x == nil || !x.established || x.handshake.After(since) ||
				!s.initiatesFirst(p) && now.Sub(since) < initiatorHeadStart+minHandshakeBackoff {
				continue
			}
			list = append(list, p.reinitiation(1, w.cfg.Keepalive)...)
			w.sessions.expect(s, p, now, true)
		}
		if err := s.set(wgtypes.Config{Peers: list}); err != nil {
			w.fail(s, err, now)
		}
	}
	w.wake()
}

// retryGrace lets an initiation that waited for the path complete, before its
// peer is added again.
const retryGrace = 150 * time.Millisecond

// Retry repeats the unanswered handshakes with a cluster's nodes without waiting
// for their backoff. Call it when the path to the cluster has come up. Existing
// sessions are not affected.
func (w *WireGuard) Retry(cluster string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	for _, s := range w.inUse() {
		for key, x := range s.sessions {
			if p := w.peers.byKey[key]; p != nil && p.node.Cluster == cluster {
				x.retry(s.initiatesFirst(p), now)
			}
		}
	}
	w.wake()
}

// retry brings the next attempt forward. Both ends see the path come up at the
// same time, so they still take turns.
func (x *session) retry(first bool, now time.Time) {
	if x.established || x.attempts == 0 || x.due.IsZero() {
		return
	}
	x.attempts, x.due = 1, now.Add(retryGrace)
	if !first {
		x.due = x.due.Add(initiatorHeadStart / 2)
	}
}
