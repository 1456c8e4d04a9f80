package wireguard

import (
	"fmt"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"golang.zx2c4.com/wireguard/device"
)

// crossings starts a new handshake when two have crossed, that is, when a peer's
// initiation arrives while ours is unanswered. WireGuard can then be left without a
// session until it retries after 5 s. wireguard-go can also process the peer's
// initiation and its response concurrently and corrupt the handshake state, because
// device.ConsumeMessageResponse does not recheck the state before it writes. The
// peer then has a session that this side cannot decrypt, and notices only after 15
// s without a reply. The library reports handshakes only in its log, so crossings
// follows that. It is safe for concurrent use.
type crossings struct {
	mu sync.Mutex
	// pending holds the send time of each unanswered initiation.
	pending map[*device.Peer]time.Time
	// pruneAt is the size of pending at which old entries are pruned.
	pruneAt int
	// scheduled holds the scheduled handshakes.
	scheduled map[*device.Peer]scheduledHandshake
}

type scheduledHandshake struct {
	since time.Time
	timer *time.Timer
}

const (
	// crossingWindow is the maximum expected RTT. A peer whose initiation arrives
	// later than this had already received ours.
	crossingWindow = time.Second
	// The new handshake starts after a random delay in this range, because the
	// peer may schedule one too. A peer rejects an initiation that follows
	// another within device.HandshakeInitationRate.
	minRetryDelay, maxRetryDelay = 2 * device.HandshakeInitationRate, 500 * time.Millisecond
)

// deviceLogger returns a logger that writes one line per error to log, and
// tracks handshakes.
func deviceLogger(log io.Writer) *device.Logger {
	c := &crossings{pending: map[*device.Peer]time.Time{}, scheduled: map[*device.Peer]scheduledHandshake{}}
	return &device.Logger{
		Verbosef: c.onLog, Errorf: func(format string, args ...any) { fmt.Fprintf(log, format+"\n", args...) },
	}
}

// onLog receives the library's verbose log messages.
func (c *crossings) onLog(format string, args ...any) {
	if len(args) == 0 {
		return
	}
	peer, ok := args[0].(*device.Peer)
	if !ok {
		return
	}
	now := time.Now()
	c.mu.Lock()
	defer c.mu.Unlock()
	switch format {
	case "%v - Sending handshake initiation":
		c.pruneExpired(now)
		c.pending[peer] = now
	case "%v - Received handshake response":
		delete(c.pending, peer)
	case "%v - Received handshake initiation":
		if a, waits := c.scheduled[peer]; waits && now.Sub(a.since) > device.HandshakeInitationRate {
			a.timer.Stop() // The peer was first.
			delete(c.scheduled, peer)
		}
		if at, unanswered := c.pending[peer]; unanswered && now.Sub(at) < crossingWindow {
			c.scheduleHandshake(peer, now)
		}
		delete(c.pending, peer)
	}
}

// pruneExpired deletes expired initiations, so that removed peers do not leak
// memory. It scans only when the map has doubled. c.mu must be held.
func (c *crossings) pruneExpired(now time.Time) {
	if len(c.pending) < c.pruneAt {
		return
	}
	for peer, at := range c.pending {
		if now.Sub(at) > crossingWindow {
			delete(c.pending, peer)
		}
	}
	c.pruneAt = 2*len(c.pending) + 16
}

// scheduleHandshake schedules another handshake with a peer. c.mu must be held.
func (c *crossings) scheduleHandshake(peer *device.Peer, now time.Time) {
	if _, waits := c.scheduled[peer]; waits {
		return
	}
	delay := minRetryDelay + rand.N(maxRetryDelay-minRetryDelay)
	c.scheduled[peer] = scheduledHandshake{now, time.AfterFunc(delay, func() {
		c.mu.Lock()
		_, waits := c.scheduled[peer]
		delete(c.scheduled, peer)
		c.mu.Unlock()
		if waits {
			peer.ExpireCurrentKeypairs()            // otherwise the initiation is delayed by 5 s
			_ = peer.SendHandshakeInitiation(false) // the library logs errors and retries
		}
	})}
}
