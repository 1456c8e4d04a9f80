package http2

import "time"

// pulse is the sweeper's liveness state for a backend connection. A connection that
// a firewall has dropped, or whose node is cut off, looks open for many minutes.
type pulse struct {
	silent time.Time // start of an unexpected silence, or zero
	asked  time.Time // send time of the unanswered probe, or zero
	next   uint32    // next stream ID at the last sweep
	pinged time.Time // time of the last PING; upTo was the next stream ID then
	upTo   uint32
	pings  int // since the backend's last message
	// wanted asks for a probe even if no PING may be sent: a client relies on
	// keepalive, or the backend has been taken out of service.
	wanted               bool
	quarantined, removed bool // the backend's state at the last sweep
}

const (
	// A connection with an unanswered PING gets no new streams after one more
	// UpstreamSilence. Its open streams are abandoned only after silencesMost
	// of them, because a busy backend may still respond.
	silencesMost = 6
	// gRPC servers close a connection at the fourth PING without an intervening
	// message of their own. PINGs that are 5 minutes apart do not count.
	pingsMost  = 3
	pingsApart = 6 * time.Minute
)

func (u *upstream) speak() {
	if !u.spoke.Load() {
		u.spoke.Store(true)
	}
}

// watch probes a silent backend, and abandons the connection if it does not
// respond. next is the next stream ID, and waits is set if streams are open.
func (u *upstream) watch(b *batch, now time.Time, next uint32, waits, gone bool) {
	p, silence := &u.pulse, u.limits.UpstreamSilence
	if u.heard.Swap(false) {
		p.silent, p.asked = time.Time{}, time.Time{}
	}
	// Streams that ended without a response count too.
	if p.silent.IsZero() && (waits || next != p.next) {
		p.silent = now
	}
	p.next = next
	if q, r := u.pool.e.Target().Quarantined, closed(u.pool.e.Removed()); q != p.quarantined || r != p.removed {
		p.quarantined, p.removed, p.wanted = q, r, true
	}
	switch {
	case p.silent.IsZero():
	case !p.asked.IsZero():
		if now.Sub(p.asked) > silencesMost*silence {
			u.cut()
		} else if now.Sub(p.asked) > silence && !gone {
			u.retire(b)
		}
	case now.Sub(p.silent) > silence:
		if u.spoke.Swap(false) {
			p.pings = 0
		}
		if p.pings == 0 || p.pings < pingsMost && next != p.upTo || now.Sub(p.pinged) > pingsApart {
			p.pings++
			p.asked, p.pinged, p.upTo = now, now, next
			u.queueControlFrame(b, func(o []byte) []byte { return appendPing(o, false, []byte("are you?")) })
		} else if p.wanted {
			// An empty SETTINGS frame must be acknowledged too (RFC 9113, 6.5.3),
			// and does not count against a gRPC server's PING limit. Relaying the
			// PINGs of all clients that share this connection would exceed it.
			p.asked = now
			u.queueControlFrame(b, func(o []byte) []byte { return appendSettings(o) })
		}
		p.wanted = false
	}
}
