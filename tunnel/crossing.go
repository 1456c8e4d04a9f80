package tunnel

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
	// asked holds the send time of each unanswered initiation.
	asked map[*device.Peer]time.Time
	// full is the size of asked at which old entries are pruned.
	full int
	// again holds the scheduled handshakes.
	again map[*device.Peer]anotherHandshake
}

type anotherHandshake struct {
	since time.Time
	timer *time.Timer
}

const (
	// crossWithin is the maximum expected RTT. A peer whose initiation arrives
	// later than this had already received ours.
	crossWithin = time.Second
	// The new handshake starts after a random delay in this range, because the
	// peer may schedule one too. A peer rejects an initiation that follows
	// another within device.HandshakeInitationRate.
	againFirst, againLast = 2 * device.HandshakeInitationRate, 500 * time.Millisecond
)

// deviceLogger returns a logger that writes one line per error to log, and
// tracks handshakes.
func deviceLogger(log io.Writer) *device.Logger {
	c := &crossings{asked: map[*device.Peer]time.Time{}, again: map[*device.Peer]anotherHandshake{}}
	return &device.Logger{
		Verbosef: c.follow, Errorf: func(format string, args ...any) { fmt.Fprintf(log, format+"\n", args...) },
	}
}

// follow receives the library's verbose log messages.
func (c *crossings) follow(format string, args ...any) {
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
		c.forgetOld(now)
		c.asked[peer] = now
	case "%v - Received handshake response":
		delete(c.asked, peer)
	case "%v - Received handshake initiation":
		if a, waits := c.again[peer]; waits && now.Sub(a.since) > device.HandshakeInitationRate {
			a.timer.Stop() // The peer was first.
			delete(c.again, peer)
		}
		if at, unanswered := c.asked[peer]; unanswered && now.Sub(at) < crossWithin {
			c.handshakeAgain(peer, now)
		}
		delete(c.asked, peer)
	}
}

// forgetOld deletes expired initiations, so that removed peers do not leak
// memory. It scans only when the map has doubled. c.mu must be held.
func (c *crossings) forgetOld(now time.Time) {
	if len(c.asked) < c.full {
		return
	}
	for peer, at := range c.asked {
		if now.Sub(at) > crossWithin {
			delete(c.asked, peer)
		}
	}
	c.full = 2*len(c.asked) + 16
}

// handshakeAgain schedules another handshake with a peer. c.mu must be held.
func (c *crossings) handshakeAgain(peer *device.Peer, now time.Time) {
	if _, waits := c.again[peer]; waits {
		return
	}
	c.again[peer] = anotherHandshake{now, time.AfterFunc(againFirst+rand.N(againLast-againFirst), func() {
		c.mu.Lock()
		_, waits := c.again[peer]
		delete(c.again, peer)
		c.mu.Unlock()
		if waits {
			peer.ExpireCurrentKeypairs()            // otherwise the initiation is delayed by 5 s
			_ = peer.SendHandshakeInitiation(false) // the library logs errors and retries
		}
	})}
}
