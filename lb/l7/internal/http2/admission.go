package http2

import (
	"cmp"
	"slices"
	"time"

	"causeway/lb/l7/exchange"
)

// A gRPC channel is one connection, and queues every call beyond the stream
// limit, so a low limit lets watches block it. A high limit lets bulk transfers
// buffer a window each. The advertised limit therefore follows the number of
// open streams, up to Limits.Streams, for as long as they hold little memory.
const (
	// streamStep is the initial limit, and the unit in which it changes.
	streamStep = 1024
	// Above softMemory the limit does not grow. Above hardMemory, which takes
	// thousands of streams that stall after they were admitted, the largest
	// are reset. Both are in bytes per client connection.
	softMemory, hardMemory = 96 << 20, 256 << 20
)

// adjustStreamLimit adjusts the stream limit to the open streams and the bytes
// they hold.
func (c *client) adjustStreamLimit(b *batch, open, memory int) {
	limit := min(((open+streamStep/4)/streamStep+1)*streamStep, c.limits.Streams)
	grow := limit > c.advertised && memory < softMemory
	shrink := limit < c.advertised && open < c.advertised/4
	if !grow && !shrink {
		return
	}
	c.advertised = limit
	c.queueControlFrame(b, func(o []byte) []byte {
		c.offered = max(c.offered, limit)
		return appendSettings(o, settingStreams, uint32(limit))
	})
}

// settingsAcked puts a raised stream limit into effect.
func (c *client) settingsAcked() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.allowed = max(c.allowed, c.offered)
}

// memory returns the bytes that the stream holds of its request and response.
func (s *stream) memory() int {
	size := s.req.headerSize + s.body.memory() + len(s.down.blocks)*maxFrame
	if s.relay != nil {
		size += relayMemory
	}
	return size
}

// shed resets streams that hold more than their share until the connection is
// within hardMemory.
func (c *client) shed(b *batch, streams []*stream, memory int) {
	for _, s := range streams {
		if memory <= hardMemory {
			return
		}
		s.mu.Lock()
		if size := s.memory(); !s.done && size > hardMemory/len(streams) {
			memory -= size
			c.resetStream(b, s.id, codeEnhanceYourCalm)
			s.clientGone(b, overflow.text)
		}
		s.mu.Unlock()
	}
}

// enforceMemoryLimit closes the connections that hold the most, until all
// together are within Limits.HTTP2Memory. It reorders clients.
func enforceMemoryLimit(clients []*client) {
	totals := map[*exchange.Limits]int{}
	exceeded := false
	for _, c := range clients {
		if c.memory > 0 && c.limits.HTTP2Memory > 0 {
			totals[c.limits] += c.memory
			exceeded = exceeded || totals[c.limits] > c.limits.HTTP2Memory
		}
	}

	if !exceeded {
		return
	}

	slices.SortFunc(clients, func(a, b *client) int { return cmp.Compare(b.memory, a.memory) })
	for _, c := range clients {
		if totals[c.limits] > c.limits.HTTP2Memory {
			totals[c.limits] -= c.memory
			c.closeNow()
		}
	}
}

// hedgedCancels is how many calls a client may cancel for each one that completes:
// gRPC hedging sends up to five and needs one response.
const hedgedCancels = 4

// countReset counts a stream that the client abandoned at once, as protection
// against rapid reset (CVE-2023-44487). It is a leaky bucket that drains at
// Limits.Resets a second, and has room for canceling every open stream.
//
// A client that exceeds it gets GOAWAY, and its open streams finish.
func (c *client) countReset(b *batch) *connError {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := time.Now()
	rate := float64(c.limits.Resets)
	c.resets = 1 + max(0, c.resets-rate*now.Sub(c.lastReset).Seconds()-float64(c.completed*hedgedCancels))
	c.lastReset = now
	c.completed = 0
	if rate == 0 || c.resets <= rate+float64(c.allowed) || c.goAwayStage == 2 {
		return nil
	}
	if len(c.streams) == 0 {
		return &connError{codeEnhanceYourCalm, "too many streams reset"}
	}

	// Open streams may finish, but no new one reaches a backend. The code is
	// NO_ERROR because some clients fail all their streams on any other.
	c.goAwayStage = 2
	c.out.buf = appendGoAway(c.out.buf, c.lastID, codeNone, "too many streams reset")
	b.add(&c.conn)
	return nil
}
