// Package delay is the test-bed's delay line, a substitute for netem. The fault
// program redirects selected frames to a TAP interface. This package reads
// them, applies latency, loss and a rate limit, and writes them back to the
// bridge. It must not know about clusters or the test-bed's state.
package delay

import (
	"math/rand/v2"
	"time"
)

const (
	// mtu is the size of a full packet on the underlay, in bytes.
	mtu = 1500
	// minQueue lets even the shortest queue accept a full packet while it is
	// transmitting another.
	minQueue = 2 * mtu
)

// Shape is the behavior of one direction of a link.
type Shape struct {
	// Delay is the mean one-way latency. Each packet's differs from it by a
	// uniformly distributed amount of at most Jitter.
	Delay, Jitter time.Duration
	// Loss is the probability that a packet is dropped, from 0 to 1.
	Loss float64
	// Rate is in bits of IP packets per second. Zero is unlimited.
	Rate uint64
	// Queue is the size in bytes of the tail-drop queue ahead of the rate limit.
	Queue int
	// Protocol restricts Loss and Rate to one IP protocol. Zero selects all.
	Protocol uint8
}

// Counters count wire-sized packets.
type Counters struct {
	Carried, Lost, Overflowed uint64
}

// Add adds other to c.
func (c *Counters) Add(other Counters) {
	c.Carried += other.Carried
	c.Lost += other.Lost
	c.Overflowed += other.Overflowed
}

// pipe decides when the packets of one direction arrive. It does no I/O, and
// times are offsets from any fixed instant. Shape may change between packets.
type pipe struct {
	Shape
	Counters
	random *rand.Rand

	// queue holds the packets that are not fully transmitted, queued bytes in all.
	queue  []transmission
	queued int
	// The latest arrivals. Packets that Protocol exempts have their own, so that
	// they do not wait for the queue.
	lastShaped, lastExempt time.Duration
}

type transmission struct {
	end  time.Duration
	size int
}

// admit returns the arrival time of an IP packet that is sent now, or false if
// it is dropped. No packet arrives before an earlier one of the same protocol.
func (p *pipe) admit(now time.Duration, size int, protocol uint8) (arrival time.Duration, ok bool) {
	sent := now
	last := &p.lastExempt
	if p.Protocol == 0 || p.Protocol == protocol {
		if p.random.Float64() < p.Loss {
			p.Lost++
			return 0, false
		}
		sent, ok = p.transmit(now, size)
		if !ok {
			p.Overflowed++
			return 0, false
		}
		last = &p.lastShaped
	}
	jitter := time.Duration(p.random.Int64N(int64(2*p.Jitter)+1)) - p.Jitter
	*last = max(*last, sent+p.Delay+jitter)
	p.Carried++
	return *last, true
}

// transmit returns when a packet's last bit is sent, or false if the queue is full.
func (p *pipe) transmit(now time.Duration, size int) (end time.Duration, ok bool) {
	for len(p.queue) > 0 && p.queue[0].end <= now {
		p.queued -= p.queue[0].size
		p.queue = p.queue[1:]
	}
	if p.Rate == 0 {
		return now, true
	}
	if p.queued+size > max(p.Queue, minQueue) {
		return 0, false
	}
	start := now
	if len(p.queue) > 0 {
		start = p.queue[len(p.queue)-1].end
	}
	end = start + time.Duration(uint64(size)*8*uint64(time.Second)/p.Rate)
	p.queue = append(p.queue, transmission{end, size})
	p.queued += size
	return end, true
}
