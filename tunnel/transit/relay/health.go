package relay

import (
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// tick is the time between probes of a path that has missed a response.
	tick = 50 * time.Millisecond
	// The time between probes of a path that carries traffic, of one that would
	// take it over, and of any other. The last also keeps NAT mappings.
	activeProbe  = 2 * tick
	standbyProbe = 5 * tick
	idleProbe    = time.Second
	// busyFor is how long a peer counts as in use after a packet.
	busyFor = standbyProbe + 2*tick
	// downAfter is how many ticks beyond two round trips a path may be silent. Traffic then
	// moves before TCP's second retransmission, at about 0.6 s. A path over TCP gets four round
	// trips.
	downAfter = 5
	// upAfter is how many responses without a gap bring a path back, so that a
	// lossy one does not keep attracting traffic.
	upAfter = 4
	// closeAfter is how many ticks a nearby path may be silent before it is closed.
	closeAfter = 100
)

// health decides from probes whether a path works in both directions. It counts
// ticks instead of time, so a pause of this process does not mark the path down.
type health struct {
	up atomic.Bool
	// lastResponse is the time of the last response on the process's clock, or 0.
	lastResponse atomic.Int64
	// used is set if the path has carried traffic since the last probe.
	used atomic.Bool
	// retransmits is true for a path over TCP, on which a lost packet delays the
	// responses behind it by a round trip or more.
	retransmits bool

	mu sync.Mutex
	// probes holds the recent probes. Their random tokens make a response prove
	// that the other end receives at the path's address.
	probes      [256]probe
	sent        uint64
	last        time.Time
	waiting     bool
	missedTicks int // ticks since the first unanswered probe
	needed      int // responses until the path is up again
	// rtt follows the fastest recent responses, and jitter is the mean delay of
	// the others.
	rtt, jitter time.Duration
}

type probe struct {
	token uint64
	at    time.Time
}

var processStart = time.Now()

// clock returns a monotonic time that fits an atomic integer and is never 0.
func clock(now time.Time) int64 { return int64(now.Sub(processStart)) + 1 }

// tick advances the state, and reports whether a probe is due. interval is the
// time between probes while the path works and is unused.
func (h *health) tick(now time.Time, interval time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.waiting {
		h.missedTicks++
	}
	allowed := 2*h.rtt + min(4*h.jitter, 2*h.rtt)
	if h.retransmits {
		allowed += 2 * h.rtt
	}
	late := h.missedTicks - int(allowed/tick)
	if h.rtt > 0 && (late >= downAfter || (h.needed > 0 && late >= 2)) {
		h.up.Store(false)
		h.needed = upAfter
	}
	if h.used.Load() {
		interval = min(interval, activeProbe)
	}
	return h.missedTicks > int(h.rtt/tick) || !h.up.Load() || now.Sub(h.last) > interval-tick/2
}

// degraded reports whether a path that is still up has missed responses.
func (h *health) degraded() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.up.Load() && h.missedTicks > 1+int((h.rtt+min(2*h.jitter, h.rtt))/tick)
}

// probe records a probe and returns its token.
func (h *health) probe(now time.Time) uint64 {
	h.mu.Lock()
	defer h.mu.Unlock()
	size := uint64(len(h.probes))
	h.sent++
	h.used.Store(false)
	token := rand.Uint64()/size*size + h.sent%size
	h.probes[token%size] = probe{token, now}
	h.last = now
	h.waiting = true
	return token
}

// recordResponse records a response, unless it matches no probe.
func (h *health) recordResponse(now time.Time, token uint64) {
	h.mu.Lock()
	defer h.mu.Unlock()
	p := &h.probes[token%uint64(len(h.probes))]
	if p.token != token || p.at.IsZero() {
		return
	}
	h.smooth(now.Sub(p.at))
	*p = probe{}
	h.waiting = false
	h.missedTicks = 0
	h.needed = max(h.needed-1, 0)
	h.lastResponse.Store(clock(now))
	if h.needed == 0 {
		h.up.Store(true)
	}
}

// recordRTT records a round trip that was measured without a probe.
func (h *health) recordRTT(sample time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.smooth(sample)
}

// smooth needs mu.
func (h *health) smooth(sample time.Duration) {
	sample = max(sample, time.Microsecond)
	if h.rtt == 0 || sample < h.rtt {
		h.rtt = sample // A stall must not slow down detection for long.
	} else {
		h.rtt += (sample - h.rtt) / 8
	}
	h.jitter += (sample - h.rtt - h.jitter) / 8
}

// state returns the smoothed RTT and the number of silent ticks.
func (h *health) state() (rtt time.Duration, silent int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.rtt, h.missedTicks
}
