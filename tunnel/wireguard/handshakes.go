package wireguard

import (
	"bytes"
	"cmp"
	"math/rand/v2"
	"net"
	"net/netip"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"

	"causeway/identity"
	"causeway/tunnel/upkeep"
)

// Handshake scheduling. WireGuard repeats a lost initiation only after
// rekeyTimeout, so a peer without a session is removed and re-added, which allows
// an immediate retry. That cancels a handshake in flight, so retries are more
// than one RTT apart.
//
// Both ends retry, because either may be the only one that knows of the problem
// or can reach the other. Initiations that cross cancel each other, so the end
// with the larger key starts later, and yields once it hears from the other.
const (
	initiatorHeadStart  = 500 * time.Millisecond
	minHandshakeBackoff = time.Second
	maxHandshakeBackoff = time.Minute
	// assumedRTT applies to a cluster whose RTT has not been measured.
	assumedRTT = 900 * time.Millisecond
	// quickAttempts is the number of attempts that never back off.
	quickAttempts = 2
	// retryRate is the number of further attempts per second and device. Retries
	// back off only as far as it requires.
	retryRate          = 50
	initiationBatch    = 200 // initiations per batch, to spread out the responses
	batchInterval      = 20 * time.Millisecond
	maxInitiationBatch = 2000             // batch limit when polls are slow
	triggerKeepalive   = 25 * time.Second // arbitrary: enabling keepalive triggers a handshake
)

// retryLoad is the state that all retries on a device share.
type retryLoad struct {
	// pending is the number of peers without a session.
	pending  int
	removals removalBudget
	// recovered holds the clusters whose retries skip their backoff once, and
	// lastRecovery is when each last did.
	recovered    map[string]bool
	lastRecovery map[string]time.Time
}

// interval returns the time between a peer's retries that retryRate allows.
func (l *retryLoad) interval() time.Duration {
	return min(time.Duration(l.pending)*time.Second/retryRate, maxHandshakeBackoff)
}

// recover records that a node is reachable again, so that the rest of its cluster
// probably is too. It applies once per interval, which at most doubles the rate.
func (l *retryLoad) recover(cluster string, now time.Time) {
	if l.interval() <= minHandshakeBackoff || now.Sub(l.lastRecovery[cluster]) < l.interval() {
		return
	}
	if l.recovered == nil {
		l.recovered = map[string]bool{}
		l.lastRecovery = map[string]time.Time{}
	}
	l.recovered[cluster] = true
	l.lastRecovery[cluster] = now
}

// initiatesFirst reports whether this side initiates first.
func (s *slot) initiatesFirst(p *peer) bool { return bytes.Compare(s.public[:], p.key[:]) < 0 }

// rttTo returns the RTT to a peer's cluster, or 0 if it is unknown.
func (t *sessionTracker) rttTo(p *peer) time.Duration {
	if t.rtt == nil {
		return 0
	}
	return t.rtt(p.node.Cluster)
}

// handshakeTime returns how long an initiation waits for its response.
func (t *sessionTracker) handshakeTime(p *peer, attempts int) time.Duration {
	rtt := t.rttTo(p)
	if attempts > 1 {
		rtt = cmp.Or(rtt, assumedRTT)
	}
	return max(minHandshakeBackoff, rtt*5/4+100*time.Millisecond)
}

// firstAttempt returns when to initiate the first handshake. After a device is
// recreated, its peers probably still hold the old session and will not initiate.
func (t *sessionTracker) firstAttempt(s *slot, p *peer, now time.Time) time.Time {
	if !p.currentEndpoint().IsValid() {
		return time.Time{}
	}
	if s.initiatesFirst(p) || (s.fresh && !s.newKey) {
		return now
	}
	return now.Add(max(initiatorHeadStart, t.rttTo(p)))
}

// nextAttempt returns when to retry, given the number of attempts so far.
func (t *sessionTracker) nextAttempt(s *slot, p *peer, attempts int, now time.Time) time.Time {
	if !p.currentEndpoint().IsValid() {
		return time.Time{}
	}
	wait := t.handshakeTime(p, attempts)
	if backoff := min(wait<<max(min(attempts-quickAttempts, 10), 0), s.retries.interval()); backoff > wait {
		// The wide spread makes some peer notice soon when the path is back.
		return now.Add(max(wait, backoff/2) + rand.N(backoff))
	}
	return now.Add(wait + rand.N(wait/10))
}

// heard reschedules a peer's retry after its initiation has arrived. WireGuard has
// responded, and has a session once the peer confirms, unless the peer received
// this side's initiation in the meantime.
func (t *sessionTracker) heard(s *slot, p *peer, x *session, from netip.AddrPort, now time.Time) {
	if x.due.IsZero() {
		return
	}
	if !p.relayed {
		x.source = from
	}
	wait := t.handshakeTime(p, quickAttempts)
	switch {
	case !s.initiatesFirst(p):
		// Until just after the peer's next retry, which may never come: WireGuard
		// also initiates by itself, while the peer's agent sees a session.
		x.due = upkeep.Later(x.due, now.Add(wait+wait/4))
	case x.attempts > 0 && x.observed.Before(x.initiated.Add(cmp.Or(t.rttTo(p), assumedRTT))):
		// They may have crossed. If not, a new handshake takes about as long as
		// the confirmation.
		x.due = now
	default:
		x.due = upkeep.Later(x.due, now.Add(wait))
	}
}

// initiate initiates the handshakes that are due. Retries re-add the peer, so they
// run only if polled is set, meaning that the device was just polled.
func (t *sessionTracker) initiate(s *slot, polled bool, now time.Time) error {
	var list []wgtypes.PeerConfig
	initiated := 0
	pending := 0
	limit := initiationBatch
	removals := s.allowedRemovals(now)
	if polled {
		// Slow polls are infrequent, so use larger batches.
		limit = min(initiationBatch*max(1, int(upkeep.PollTimeDivisor*s.polls.cost/batchInterval)), maxInitiationBatch)
	}
	for key, x := range s.sessions {
		if x.due.IsZero() && !x.confirm {
			continue
		}
		p := t.peers.byKey[key]
		if p == nil {
			continue
		}
		if x.confirm {
			x.confirm, list = false, append(list, p.initiation(t.keepalive)...)
			continue
		}
		pending++
		if s.retries.recovered[p.node.Cluster] && x.attempts > quickAttempts {
			x.due = t.skipBackoff(s, p, x, now)
		}
		if x.due.After(now) || (x.attempts > 0 && !polled) {
			continue
		}
		if initiated == limit {
			x.due = upkeep.Later(x.due, now.Add(batchInterval))
			continue
		}
		initiated++
		remove := x.attempts > 0 && removals > 0 && !s.tooBusyToRemove(x.attempts, now)
		if remove {
			removals--
		}
		list = append(list, t.attempt(s, p, x, remove, now)...)
	}
	s.retries.pending = pending
	clear(s.retries.recovered)
	return s.setAndRemove(list)
}

// skipBackoff returns the earliest time for a retry that cancels no handshake.
func (t *sessionTracker) skipBackoff(s *slot, p *peer, x *session, now time.Time) time.Time {
	due := upkeep.Later(t.firstAttempt(s, p, now), x.initiated.Add(t.handshakeTime(p, x.attempts)))
	if due.Before(x.due) {
		return due
	}
	return x.due
}

// attempt returns the changes that initiate a handshake, and schedules the next. A retry
// that may not remove the peer has an effect only once per rekeyTimeout.
func (t *sessionTracker) attempt(s *slot, p *peer, x *session, remove bool, now time.Time) (list []wgtypes.PeerConfig) {
	endpoint := cmp.Or(x.source, p.retryEndpoint(x.attempts))
	switch {
	case x.attempts == 0:
		list = p.initiation(t.keepalive)
	case !remove:
		list = p.initiation(t.keepalive)
		if endpoint.IsValid() && !x.established { // A poll would learn it from a session.
			list[0].Endpoint = net.UDPAddrFromAddrPort(endpoint)
			x.source = netip.AddrPort{}
		}
	default:
		list = p.reinitiation(endpoint, t.keepalive)
		if x.established { // it has expired
			t.view.set(pair{p.node, s.number, p.remote}, false)
		}
		*x = session{attempts: x.attempts}
	}
	x.attempts++
	x.initiated, x.due = now, t.nextAttempt(s, p, x.attempts, now)
	if x.attempts <= quickAttempts {
		s.polls.speedUp() // Later ones are unlikely to succeed, and may go on for days.
	}
	return list
}

// Renew restarts the sessions with an unresponsive node that have had no
// handshake since the given time. A new handshake then proves that WireGuard
// packets pass in both directions. Call it repeatedly: it holds off while it is
// the other node's turn to initiate, and finds out whether the node is [WireGuard.Stalled].
func (w *WireGuard) Renew(node identity.NodeName, since time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := w.peers.nodes[node]
	now := time.Now()
	if n == nil {
		return
	}
	for _, s := range w.inUse() {
		var list []wgtypes.PeerConfig
		for _, p := range n.peers {
			x := s.sessions[p.key]
			if x != nil {
				p.checkStall(x, since)
			}

			// Peers without a session are already being retried.
			if !s.ready || x == nil || !x.established || x.handshake.After(since) ||
				(!s.initiatesFirst(p) && now.Sub(since) < initiatorHeadStart+w.sessions.handshakeTime(p, 1)) {
				continue
			}
			if s.allowedRemovals(now) == 0 || s.tooBusyToRemove(0, now) {
				continue // WireGuard renews the session by itself after 15 s.
			}
			list = append(list, p.reinitiation(p.currentEndpoint(), w.cfg.Keepalive)...)
			w.sessions.expect(s, p, now, true)
		}
		if err := s.setAndRemove(list); err != nil {
			w.fail(s, err, now)
		}
	}
	w.wake()
}

// retryGrace, plus the RTT, lets an initiation that waited for the path complete
// before its peer is added again.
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
				x.retry(s.initiatesFirst(p), now.Add(w.sessions.rttTo(p)))
			}
		}
	}
	w.wake()
}

// retry moves the next attempt to just after the given time. Both ends see the
// path come up at the same time, so they still take turns.
func (x *session) retry(first bool, after time.Time) {
	if x.established || x.attempts == 0 || x.due.IsZero() {
		return
	}
	x.attempts, x.due = 1, after.Add(retryGrace)
	if !first {
		x.due = x.due.Add(initiatorHeadStart / 2)
	}
}
