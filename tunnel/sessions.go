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
	letGoFirst   = 500 * time.Millisecond
	firstWait    = time.Second
	longestWait  = 10 * time.Second
	asksAtOnce   = 200 // initiations per batch, to spread out the responses
	betweenAsks  = 20 * time.Millisecond
	mostAsks     = 2000             // batch limit when polls are slow
	askKeepalive = 25 * time.Second // arbitrary: enabling keepalive triggers a handshake
)

// session is the state of one peer on a slot's device.
type session struct {
	shaken    bool
	handshake time.Time // time of the last handshake
	received  int64     // bytes
	sent      int64     // bytes
	// failing is when packets were first sent on the expired session, or zero.
	failing time.Time
	// asked counts the handshake attempts without a session. due is the time of
	// the next attempt, or zero if none is scheduled.
	asked int
	due   time.Time
}

// see updates x from the device's peer, and reports whether it has a session.
func (x *session) see(have *wgtypes.Peer, now time.Time) bool {
	if have.LastHandshakeTime.Unix() <= 0 {
		return false
	}
	if !have.LastHandshakeTime.Equal(x.handshake) || now.Sub(have.LastHandshakeTime) < rejectAfter {
		x.failing = time.Time{}
		return true
	}
	// The first packet renews an idle session. If that fails, the session is lost.
	if have.TransmitBytes > x.sent && x.failing.IsZero() {
		x.failing = now
	}
	return x.shaken && (x.failing.IsZero() || now.Sub(x.failing) < rekeyTimeout)
}

// observe records the device's state for a desired peer.
func (w *WireGuard) observe(s *slot, p *peer, have *wgtypes.Peer, now time.Time) {
	x, known := s.sessions[p.key]
	if !known {
		x = &session{}
		s.sessions[p.key] = x
	}
	shaken := x.see(have, now)
	x.handshake, x.received, x.sent = have.LastHandshakeTime, have.ReceiveBytes, have.TransmitBytes
	if have.Endpoint != nil && shaken {
		w.learn(p, have.Endpoint.AddrPort(), now)
	}
	switch {
	case shaken:
		x.asked, x.due = 0, time.Time{}
	case x.shaken || !known:
		x.asked, x.due = 0, s.firstAsk(p, now)
		s.pace.hurry()
	}
	x.shaken = shaken
	w.view.set(pair{p.node, s.number, p.remote}, shaken)
}

// learn records the source address of a peer's packets.
func (w *WireGuard) learn(p *peer, from netip.AddrPort, now time.Time) {
	from = netip.AddrPortFrom(from.Addr().Unmap(), from.Port())
	if from == p.endpoint || p.relayed {
		from = netip.AddrPort{}
	}
	if p.learned != from {
		p.learned = from
		w.saved.change(now)
	}
}

// expect starts waiting for a newly added peer's session. asked means that the
// handshake was already initiated.
func (w *WireGuard) expect(s *slot, p *peer, now time.Time, asked bool) {
	x := &session{}
	if asked {
		x.asked, x.due = 1, s.nextAsk(p, 1, now)
	} else {
		x.due = s.firstAsk(p, now)
	}
	s.sessions[p.key] = x
	s.pace.hurry()
	w.view.set(pair{p.node, s.number, p.remote}, false)
}

// goesFirst reports whether this side initiates first.
func (s *slot) goesFirst(p *peer) bool { return bytes.Compare(s.public[:], p.key[:]) < 0 }

// firstAsk returns when to initiate the first handshake. After a device is
// recreated, its peers probably still hold the old session and will not initiate.
func (s *slot) firstAsk(p *peer, now time.Time) time.Time {
	if !p.goesTo().IsValid() {
		return time.Time{}
	}
	if s.goesFirst(p) || s.fresh && !s.young {
		return now
	}
	return now.Add(letGoFirst)
}

// nextAsk returns when to retry, given the number of attempts so far.
func (s *slot) nextAsk(p *peer, asked int, now time.Time) time.Time {
	if !p.goesTo().IsValid() {
		return time.Time{}
	}
	wait := min(firstWait<<max(min(asked-2, 10), 0), longestWait)
	if !s.goesFirst(p) {
		wait += letGoFirst
	}
	return now.Add(wait + rand.N(wait/10))
}

// forget discards the sessions of a removed device.
func (w *WireGuard) forget(s *slot) {
	for key := range s.sessions {
		if p := w.peers.byKey[key]; p != nil {
			w.view.set(pair{p.node, s.number, p.remote}, false)
		}
	}
	s.sessions = map[identity.WireGuardKey]*session{}
	s.pace = pace{}
}

// ask initiates the handshakes that are due. Retries re-add the peer, so they
// run only if again is set, which requires that the device was just polled.
func (w *WireGuard) ask(s *slot, again bool, now time.Time) error {
	var list []wgtypes.PeerConfig
	asked, limit := 0, asksAtOnce
	if again {
		// Slow polls are infrequent, so use larger batches.
		limit = min(asksAtOnce*max(1, int(lookShare*s.pace.cost/betweenAsks)), mostAsks)
	}
	for key, x := range s.sessions {
		if x.due.IsZero() || x.due.After(now) || x.asked > 0 && !again {
			continue
		}
		p := w.peers.byKey[key]
		if p == nil {
			continue
		}
		if asked == limit {
			x.due = later(x.due, now.Add(betweenAsks))
			continue
		}
		asked++
		if x.asked == 0 {
			list = append(list, w.askFor(p)...)
		} else {
			list = append(list, w.addAgain(p, x.asked)...)
			x.handshake, x.sent, x.received = time.Time{}, 0, 0
		}
		x.asked++
		x.due = s.nextAsk(p, x.asked, now)
	}
	if asked > 0 {
		s.pace.hurry()
	}
	return s.set(wgtypes.Config{Peers: list})
}

// askFor returns the changes that trigger a handshake. Enabling persistent
// keepalive makes WireGuard send a packet, for which it needs a session.
func (w *WireGuard) askFor(p *peer) []wgtypes.PeerConfig {
	on, usual := askKeepalive, w.cfg.Keepalive
	change := func(d *time.Duration) wgtypes.PeerConfig {
		return wgtypes.PeerConfig{PublicKey: wgtypes.Key(p.key), UpdateOnly: true, PersistentKeepaliveInterval: d}
	}
	if usual > 0 {
		off := time.Duration(0)
		return []wgtypes.PeerConfig{change(&off), change(&usual)}
	}
	return []wgtypes.PeerConfig{change(&on), change(&usual)}
}

// addAgain returns the changes that remove the peer, re-add it and trigger a
// handshake. Attempts alternate between the learned and the configured endpoint.
func (w *WireGuard) addAgain(p *peer, asked int) []wgtypes.PeerConfig {
	endpoint := p.goesTo()
	if asked%2 == 0 && p.endpoint.IsValid() {
		endpoint = p.endpoint
	}
	list := []wgtypes.PeerConfig{{PublicKey: wgtypes.Key(p.key), Remove: true}, w.peerConfig(p, endpoint)}
	return append(list, w.askFor(p)...)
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
			if !s.ready || x == nil || !x.shaken || x.handshake.After(since) ||
				!s.goesFirst(p) && now.Sub(since) < letGoFirst+firstWait {
				continue
			}
			list = append(list, w.addAgain(p, 1)...)
			w.expect(s, p, now, true)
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
				x.retry(s.goesFirst(p), now)
			}
		}
	}
	w.wake()
}

// retry brings the next attempt forward. Both ends see the path come up at the
// same time, so they still take turns.
func (x *session) retry(first bool, now time.Time) {
	if x.shaken || x.asked == 0 || x.due.IsZero() {
		return
	}
	x.asked, x.due = 1, now.Add(retryGrace)
	if !first {
		x.due = x.due.Add(letGoFirst / 2)
	}
}
