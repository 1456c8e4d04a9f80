package relay

import (
	"sync"
	"sync/atomic"

	"causeway/tunnel/transit/internal/wire"
)

// meter measures what a link delivers. Each ping has the sender's counts, and
// its pong adds the receiver's at the moment when the ping arrived. The
// difference is the loss of all traffic, even if most probes are lost too.
type meter struct {
	out, in counters
	// heard is the last ping of the other end.
	heard atomic.Pointer[wire.PingBody]
	// recentLoss is a decaying count of lost frames, only for the hub's ticker.
	recentLoss float64

	mu sync.Mutex
	// reports is true once the other end has sent counts.
	reports bool
	last    wire.PongBody
	news    delivery
}

type counters struct{ frames, padding atomic.Uint32 }

func (c *counters) add(k wire.Kind, run wire.Run) {
	if k == wire.Padding {
		c.padding.Add(uint32(len(run.Bytes)))
	} else {
		c.frames.Add(uint32(run.Len()))
	}
}

func (c *counters) load() wire.Counts {
	return wire.Counts{Frames: c.frames.Load(), Padding: c.padding.Load()}
}

// delivery is the difference between two pongs.
type delivery struct {
	frames, padding tally
	bytes, gaps     int64
}

// record adds a pong. If the link is down, the frames since the last one were
// lost to an outage, which says nothing about its quality.
func (m *meter) record(now wire.PongBody, up bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	was := m.last
	if m.reports && int32(now.Sent.Frames-was.Sent.Frames) <= 0 {
		return // It was overtaken.
	}
	m.reports = true
	m.last = now
	since := func(sent, received uint32) tally { return tally{int64(sent), int64(sent) - int64(received)} }
	m.news.padding = m.news.padding.plus(
		since(now.Sent.Padding-was.Sent.Padding, now.Received.Padding-was.Received.Padding))
	m.news.bytes += int64(now.Bytes - was.Bytes)
	m.news.gaps += int64(now.Gaps - was.Gaps)
	if up {
		m.news.frames = m.news.frames.plus(
			since(now.Sent.Frames-was.Sent.Frames, now.Received.Frames-was.Received.Frames))
	}
}

// take returns what has been reported since the last call, and whether the other
// end has reported yet.
func (m *meter) take() (news delivery, reports bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	news = m.news
	m.news = delivery{}
	return news, m.reports
}
