package links

import (
	"context"
	"slices"
	"sync"
	"time"

	"causeway/identity"
)

// The data path to a peer is monitored by sending echoes to a few of its nodes,
// on the same path as pod traffic.
const (
	// echoInterval is the time between bursts to a peer, for up to echoPeers
	// peers. With more peers it grows, so that a node's probe traffic does not
	// grow with the mesh.
	echoInterval = 300 * time.Millisecond
	echoPeers    = 8
	// echoNodes is the number of a peer's nodes that are probed in turn.
	echoNodes = 2
	// echoWindow is the number of recent echoes over which loss is computed.
	echoWindow = 60
	// silenceTimeout is how long the data path may go without a reply before it
	// counts as broken, or silenceIntervals intervals if that is longer.
	silenceTimeout   = 3 * time.Second
	silenceIntervals = 3
	// echoTimeout is the timeout for a reply. Until the first reply, which
	// callers wait for, firstTimeout and firstInterval make probing faster.
	echoTimeout   = time.Second
	firstTimeout  = 200 * time.Millisecond
	firstInterval = 50 * time.Millisecond
)

// link is the data path to one peer.
type link struct {
	*Links
	cluster   string
	inOutage  map[identity.NodeName]bool // see trackOutage
	cancel    context.CancelFunc
	done      chan struct{}
	mtuSearch mtuSearchState

	mu    sync.Mutex
	state linkState
}

// linkState is the measured state of the data path to a peer.
type linkState struct {
	// opened is when monitoring began.
	opened time.Time
	// lastReply is the time of the last reply, and rtt its RTT. lastProbe and
	// node are the time and target of the last echo.
	lastReply, lastProbe time.Time
	rtt                  time.Duration
	node                 identity.Node
	// window holds the results of the recent small echoes, newest last.
	window []echoResult
	// replied lists the probed nodes that have replied at least once.
	replied  []identity.NodeName
	interval time.Duration

	// mtu is the largest packet size known to be delivered, in bytes, or 0 if
	// unknown.
	mtu int
	// limit is the size in bytes to which packets to the peer are restricted,
	// because larger ones are dropped. It is 0 if there is no restriction.
	limit int
	// limitChanged is when limit last changed, and prevLimit is the size limit until
	// then.
	limitChanged time.Time
	prevLimit    int
	// belowMinMTU is true if small packets are delivered, but not those of
	// minMTU.
	belowMinMTU bool
}

// echoResult is the result of one echo to a node.
type echoResult struct {
	node identity.NodeName
	ok   bool
}

// loss returns the packet loss in the window, in percent.
func (s linkState) loss() float64 {
	if len(s.window) == 0 {
		return 0
	}
	lost := 0
	for _, e := range s.window {
		if !e.ok {
			lost++
		}
	}
	if lost == 1 && len(s.window) > 1 {
		// Any packet may be lost. A single loss must not weigh more on a new
		// link.
		return 100.0 / echoWindow
	}
	return 100 * float64(lost) / float64(len(s.window))
}

// silent reports whether the data path has gone too long without a reply.
func (s linkState) silent(now time.Time) bool {
	since := s.lastReply
	if since.Before(s.opened) {
		since = s.opened
	}
	return now.Sub(since) > max(silenceTimeout, silenceIntervals*s.interval)
}

// run probes until ctx is done, at a faster rate until the first reply.
func (l *link) run(ctx context.Context) {
	var silent time.Time // when the link was found to be silent
	for n := 0; ; n++ {
		interval := l.interval()
		nodes := l.NodesToAsk(l.cluster)
		if len(nodes) > 0 {
			l.retainNodes(nodes)
			l.probe(ctx, nodes[n%len(nodes)], interval)
			l.trackOutage(nodes)
			l.tryRaiseMTU(ctx, nodes)
			silent = l.renewIfSilent(nodes, silent)
		}
		if l.snapshot().lastReply.IsZero() {
			interval = firstInterval
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return
		}
	}
}

// renewAfter is how long a link must be known as silent before new handshakes
// are started. By then gossip has shown whether any traffic gets through.
const renewAfter = 5 * time.Second

// renewIfSilent starts new handshakes with unresponsive nodes, which may fix
// the link and shows which port is blocked. It returns when the link was found
// to be silent.
func (l *link) renewIfSilent(nodes []identity.Node, since time.Time) time.Time {
	now := time.Now()
	if l.cfg.Renew == nil || !l.snapshot().silent(now) {
		return time.Time{}
	}
	if since.IsZero() {
		since = now
	}
	if now.Sub(since) < renewAfter {
		return since
	}
	for _, n := range nodes {
		l.cfg.Renew(n.NodeName(), since)
	}
	return since
}

// probe probes one node with a small echo and one of the largest allowed size.
func (l *link) probe(ctx context.Context, node identity.Node, interval time.Duration) {
	start, size, timeout := time.Now(), l.currentMTU(node), echoTimeout
	if l.snapshot().lastReply.IsZero() {
		timeout = firstTimeout
	}
	v := l.sendBurst(ctx, node, []int{size}, timeout)
	if ctx.Err() != nil {
		return
	}
	l.record(node, start, interval, v)
	if v.err == nil && !v.delivered[0] {
		// Retry once, because any packet may be lost.
		v = l.sendBurst(ctx, node, []int{size}, timeout)
		if v.err == nil && !v.delivered[0] {
			l.lowerMTU(ctx, node, size)
		}
	}
	if v.delivered[0] {
		l.recordDelivered(size)
	}
}

// record records the result of a burst.
func (l *link) record(node identity.Node, start time.Time, interval time.Duration, v burstResult) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &l.state
	s.lastProbe, s.node, s.interval = start, node, interval
	name := node.NodeName()
	if v.anyReply() && !slices.Contains(s.replied, name) {
		// Echoes sent before a node knew of this one were not lost in transit.
		// Each node learns of it separately.
		s.window = slices.DeleteFunc(s.window, func(e echoResult) bool {
			return e.node == name || s.lastReply.IsZero()
		})
		s.replied = append(s.replied, name)
	}
	s.window = appendWindow(s.window, echoResult{name, v.err == nil && !v.repeated})
	if v.err == nil {
		s.rtt = v.rtt
	}
	if v.anyReply() {
		s.lastReply = start.Add(v.rtt)
	}
}

// retainNodes discards the results for nodes other than these, because a dead node
// is no evidence about the path to its cluster.
func (l *link) retainNodes(nodes []identity.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	other := func(name identity.NodeName) bool {
		return !slices.ContainsFunc(nodes, func(n identity.Node) bool { return n.NodeName() == name })
	}
	l.state.window = slices.DeleteFunc(slices.Clone(l.state.window), func(e echoResult) bool { return other(e.node) })
	l.state.replied = slices.DeleteFunc(slices.Clone(l.state.replied), other)
}

func appendWindow(window []echoResult, e echoResult) []echoResult {
	window = append(window, e)
	return slices.Clone(window[max(0, len(window)-echoWindow):])
}

func (l *link) snapshot() linkState {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.state
	s.window = slices.Clone(s.window)
	return s
}
