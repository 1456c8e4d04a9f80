package wireguard

import (
	"net/netip"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
	"causeway/tunnel/upkeep"
)

// WireGuard's timers ("WireGuard: Next Generation Kernel Network Tunnel",
// section 6.1): the age at which a session stops carrying packets, and the
// interval between handshake attempts.
const (
	rejectAfter  = 180 * time.Second
	rekeyTimeout = 5 * time.Second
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
	// initiated is the time of the last attempt, and observed that of the last poll.
	initiated, observed time.Time
	// source is where the peer's own initiation came from, if one has arrived since
	// the last attempt.
	source netip.AddrPort
	// confirm asks for a second keepalive on a new session. If the first was lost,
	// the peer goes on sending with keys that a retry has discarded here.
	confirm bool
}

// waiting reports whether the peer lacks a session or is about to lose it.
func (x *session) waiting() bool { return !x.established || !x.due.IsZero() }

// expiring reports whether the session was used since the last poll, and was not
// renewed although it ends soon or has ended.
func (x *session) expiring(have *wgtypes.Peer, now time.Time) bool {
	// Without replies, a peer sends at least one initiation per rekeyTimeout.
	return have.LastHandshakeTime.Equal(x.handshake) && have.TransmitBytes > x.sent &&
		now.Sub(x.handshake) > rejectAfter-rekeyTimeout-2*idlePollInterval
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
	rtt       func(cluster string) time.Duration // WireGuardConfig.RTT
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
	renewed := !have.LastHandshakeTime.Equal(x.handshake)
	expiring := x.expiring(have, now)
	received := have.ReceiveBytes > x.received
	p.noteProgress(have.ReceiveBytes-x.received, now)
	s.retries.removals.noteTraffic(have.ReceiveBytes-x.received+have.TransmitBytes-x.sent, x.observed, now)
	established := x.update(have, now)
	x.handshake = have.LastHandshakeTime
	x.received = have.ReceiveBytes
	x.sent = have.TransmitBytes
	if have.Endpoint != nil && established {
		t.learnEndpoint(p, have.Endpoint.AddrPort(), now)
	}
	switch {
	case established && renewed:
		if x.attempts > quickAttempts {
			s.retries.recover(p.node.Cluster, now)
		}
		x.confirm = x.attempts > 1
		x.attempts = 0
		x.due = time.Time{}
		x.source = netip.AddrPort{}
	case established:
		if expiring && x.due.IsZero() && p.currentEndpoint().IsValid() {
			// WireGuard's own attempt is pending. Take over when there is no key to lose.
			x.attempts = 1
			x.due = upkeep.Later(x.handshake.Add(rejectAfter), t.nextAttempt(s, p, 1, now))
		}
	case x.established || !known:
		x.attempts, x.due = 0, t.firstAttempt(s, p, now)
		s.polls.speedUp()
	case received && have.Endpoint != nil:
		t.heard(s, p, x, have.Endpoint.AddrPort(), now)
	}
	x.observed = now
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
		x.attempts, x.initiated, x.due = 1, now, t.nextAttempt(s, p, 1, now)
	} else {
		x.due = t.firstAttempt(s, p, now)
	}
	s.sessions[p.key] = x
	s.polls.speedUp()
	t.view.set(pair{p.node, s.number, p.remote}, false)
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
	s.retries = retryLoad{}
}
