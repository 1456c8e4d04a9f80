package http2

import "time"

// liveness is the sweeper's liveness state for a backend connection. A
// connection that a firewall has dropped, or whose node is cut off, looks open
// for many minutes.
type liveness struct {
	silentSince time.Time // start of an unexpected silence, or zero
	probeSent   time.Time // send time of the unanswered probe, or zero
	next        uint32    // next stream ID at the last sweep
	pingSent    time.Time // time of the last PING; nextAtPing was the next stream ID then
	nextAtPing  uint32
	pings       int // since the backend's last message
	// probeWanted asks for a probe even if no PING may be sent: a client relies on
	// keepalive, or the backend has been taken out of service.
	probeWanted          bool
	quarantined, removed bool // the backend's state at the last sweep
}

const (
	// A connection with an unanswered PING gets no new streams after one more
	// UpstreamSilence. Its open streams are abandoned only after maxSilences
	// of them, because a busy backend may still respond.
	maxSilences = 6
	// gRPC servers close a connection at the fourth PING without an intervening
	// message of their own. PINGs that are 5 minutes apart do not count.
	maxPings     = 3
	pingInterval = 6 * time.Minute
)

func (u *upstream) noteMessage() {
	if !u.messageSincePing.Load() {
		u.messageSincePing.Store(true)
	}
}

// checkLiveness probes a silent backend, and abandons the connection if it does not
// respond. next is the next stream ID, and hasStreams is set if streams are open.
//
// By default, the first PING follows 5 s of silence. Without client keepalive or new streams,
// the next ones are pingInterval apart. If a PING is not answered, the connection gets no new
// streams after another 5 s, and its open ones fail after 30 s. For requests that are
// translated from HTTP/1, only those 30 s apply.
func (u *upstream) checkLiveness(b *batch, now time.Time, next uint32, hasStreams, retired bool) {
	p := &u.liveness
	silence := u.limits.UpstreamSilence
	if u.gotData.Swap(false) {
		p.silentSince = time.Time{}
		p.probeSent = time.Time{}
	}

	// Streams that ended without a response count too.
	if p.silentSince.IsZero() && (hasStreams || next != p.next) {
		p.silentSince = now
	}

	p.next = next
	if q, r := u.pool.e.Target().Quarantined, closed(u.pool.e.Removed()); q != p.quarantined || r != p.removed {
		p.quarantined = q
		p.removed = r
		p.probeWanted = true
	}

	switch {
	case p.silentSince.IsZero():
	case !p.probeSent.IsZero():
		if now.Sub(p.probeSent) > maxSilences*silence {
			u.closeNow()
		} else if now.Sub(p.probeSent) > silence && !retired {
			u.retire(b)
		}
	case now.Sub(p.silentSince) > silence:
		if u.messageSincePing.Swap(false) {
			p.pings = 0
		}
		if p.pings == 0 || (p.pings < maxPings && next != p.nextAtPing) || now.Sub(p.pingSent) > pingInterval {
			p.pings++
			p.probeSent = now
			p.pingSent = now
			p.nextAtPing = next
			u.queueControlFrame(b, func(o []byte) []byte {
				return appendPing(o, false, []byte("are you?"))
			})
		} else if p.probeWanted {
			// An empty SETTINGS frame must be acknowledged too (RFC 9113, 6.5.3),
			// and does not count against a gRPC server's PING limit. Relaying the
			// PINGs of all clients that share this connection would exceed it.
			p.probeSent = now
			u.queueControlFrame(b, func(o []byte) []byte { return appendSettings(o) })
		}
		p.probeWanted = false
	}
}
