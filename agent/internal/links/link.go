package links

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"causeway/agent/internal/tunnels"
	"causeway/identity"
)

// The data path to a peer is monitored by sending echoes to a few of its nodes,
// on the same path as pod traffic.
const (
	// echoInterval is the time between bursts to an active peer, for up to echoPeers
	// peers. With more peers it grows, so that a node's probe traffic does not
	// grow with the mesh.
	echoInterval = 300 * time.Millisecond
	echoPeers    = 8
	// A peer is active for activeTime after this node's last traffic to it, or the
	// last lost echo. The others take turns at echoInterval, but each gets a burst
	// within maxIdleInterval.
	activeTime      = time.Minute
	maxIdleInterval = 10 * time.Second
	// echoNodes is the number of a peer's nodes that are probed in turn.
	echoNodes = 2
	// echoWindow is the number of recent echoes over which loss is computed. Those are round
	// trips, so 2% in each direction shows as about 4%.
	echoWindow = 60
	// The data path counts as broken after silenceTimeout without a reply, or
	// silenceIntervals intervals if that is longer, plus silenceRTTs round trips.
	silenceTimeout   = 3 * time.Second
	silenceIntervals = 3
	silenceRTTs      = 5
	// Callers wait for the first reply, so until then an echo is sent every
	// firstInterval, or as soon as one can be sent, which is tried every
	// sendRetryInterval.
	firstInterval     = 100 * time.Millisecond
	sendRetryInterval = 50 * time.Millisecond
)

// link is the data path to one peer.
type link struct {
	*Links
	cluster   string
	inOutage  map[identity.NodeName]bool // see trackOutage
	cancel    context.CancelFunc
	done      chan struct{}
	activated chan struct{} // ends the pause of an idle link
	mtuSearch mtuSearchState
	// silentSince is when the link was found to be silent. Only its goroutine uses it.
	silentSince time.Time

	mu    sync.Mutex
	state linkState
}

// linkState is the measured state of the data path to a peer.
type linkState struct {
	// opened is when monitoring began. firstProbe is when it first had a target, or
	// when the last long pause ended.
	opened, firstProbe time.Time
	// active is the time of the last traffic or lost echo.
	active time.Time
	// lastReply is the time of the last reply, and rtt its RTT. lastProbe and
	// node are the time and target of the last echo.
	lastReply, lastProbe time.Time
	rtt                  time.Duration
	node                 identity.Node
	// estimate is derived from the echoes. gossipRTT or rtt stands in for it at
	// first.
	estimate  rttEstimate
	gossipRTT time.Duration
	// resumed is when a reply last ended a silence.
	resumed time.Time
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
	sent time.Time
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

// expected returns the best available estimate of the RTT.
func (s linkState) expected() rttEstimate {
	e := s.estimate
	if e.mean == 0 {
		e.add(cmp.Or(s.gossipRTT, s.rtt))
	}
	return e
}

// silent reports whether the data path has gone too long without a reply.
func (s linkState) silent(now time.Time) bool {
	since := slices.MaxFunc([]time.Time{s.opened, s.firstProbe, s.lastReply}, time.Time.Compare)
	return now.Sub(since) > max(silenceTimeout, silenceIntervals*s.interval)+silenceRTTs*s.expected().mean
}

// run probes until ctx is done.
func (l *link) run(ctx context.Context) {
	l.awaitFirstReply(ctx)
	for n := 0; ctx.Err() == nil; n++ {
		nodes := l.NodesToAsk(l.cluster)
		if len(nodes) > 0 {
			l.retainNodes(nodes)
			l.probe(ctx, nodes[n%len(nodes)])
			l.trackOutage(nodes)
			l.tryRaiseMTU(ctx, nodes)
			l.renewIfSilent(nodes)
		}
		l.pause(ctx, len(nodes) > 0)
	}
}

// pause waits until the next burst is due. A path that was not probed is not idle,
// so that it becomes silent.
func (l *link) pause(ctx context.Context, probed bool) {
	l.mu.Lock()
	idle := probed && l.state.idle(time.Now())
	l.mu.Unlock()

	interval := l.interval(idle)
	l.mu.Lock()
	l.state.interval = interval
	l.mu.Unlock()

	select {
	case <-time.After(interval):
	case <-l.activated:
	case <-ctx.Done():
	}

	if idle && interval > echoInterval {
		// Nothing was sent meanwhile, so the pause is no silence.
		l.mu.Lock()
		l.state.firstProbe = time.Now()
		l.mu.Unlock()
	}
}

// idle reports whether the path needs only occasional bursts.
func (s linkState) idle(now time.Time) bool {
	return now.Sub(s.active) > activeTime && !s.lastReply.Before(s.lastProbe) && !s.silent(now)
}

// awaitFirstReply sends small echoes until any of them is answered, however late.
// Its RTT may include the wait for a WireGuard session, so it sets no timeouts.
func (l *link) awaitFirstReply(ctx context.Context) {
	replies := make(chan time.Duration, 1)
	replied := func(rtt time.Duration) {
		select {
		case replies <- rtt:
		default:
		}
	}
	var nonces []uint64
	defer func() { l.forget(nonces...) }()
	for n := 0; ; n++ {
		pause := sendRetryInterval
		if nodes := l.NodesToAsk(l.cluster); len(nodes) > 0 {
			node := nodes[n%len(nodes)]
			nonce, err := l.send(replied, func(nonce uint64) error { return l.cfg.Echo.SendPods(node.PodSide(), nonce, 0) })
			if err == nil {
				pause = firstInterval
			}
			nonces = append(nonces, nonce)
			if len(nonces) > int(maxTimeout/firstInterval) {
				l.forget(nonces[0])
				nonces = nonces[1:]
			}
			l.recordAttempt(node)
			if l.snapshot().silent(time.Now()) {
				l.doubt(node.NodeName())
			}
			l.renewIfSilent(nodes)
		}
		select {
		case rtt := <-replies:
			l.mu.Lock()
			l.state.lastReply = time.Now()
			l.state.rtt = rtt
			l.state.window = nil
			l.mu.Unlock()
			return
		case <-time.After(pause):
		case <-ctx.Done():
			return
		}
	}
}

// recordAttempt records an echo that precedes the first reply. Those count as lost
// once the link is silent.
func (l *link) recordAttempt(node identity.Node) {
	now := time.Now()
	interval := l.interval(false)
	rtt := tunnels.GossipRTT(l.cfg.Tables, l.cluster)
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &l.state
	if s.firstProbe.IsZero() {
		s.firstProbe = now
	}
	s.lastProbe = now
	s.node = node
	s.interval = interval
	s.gossipRTT = rtt
	if s.silent(now) {
		s.window = appendWindow(s.window, echoResult{node: node.NodeName(), sent: now})
	}
}

// renewAfter is how long a link must be known as silent before new handshakes
// are started. By then gossip has shown whether any traffic gets through.
const renewAfter = 5 * time.Second

// renewIfSilent starts new handshakes with unresponsive nodes, which may fix
// the link and shows which port is blocked.
func (l *link) renewIfSilent(nodes []identity.Node) {
	now := time.Now()
	s := l.snapshot()
	if l.cfg.Renew == nil || !s.silent(now) {
		l.silentSince = time.Time{}
		return
	}
	if l.silentSince.IsZero() {
		l.silentSince = now
	}
	if now.Sub(l.silentSince) < renewAfter {
		return
	}
	for _, n := range nodes {
		if !l.justReturned(n.NodeName(), s.expected(), now) {
			l.cfg.Renew(n.NodeName(), l.silentSince)
		}
	}
}

// justReturned reports whether gossip has changed its view of a node or its cluster
// since about the last probe. When a partition heals, gossip notices first, and a
// renewal would discard the sessions just as they work again.
func (ls *Links) justReturned(node identity.NodeName, rtt rttEstimate, now time.Time) bool {
	t := ls.cfg.Tables
	txn := ls.cfg.Tables.DB.ReadTxn()
	recent := now.Add(-2 * rtt.probeTiming().timeout)
	if row, _, ok := t.Reaches.Get(txn, t.Reaches.ByKey(node.Cluster)); ok && row.Object.Since.After(recent) {
		return true
	}
	// A verdict's time is from another node's clock, which may be ahead.
	row, _, ok := t.Liveness.Get(txn, t.Liveness.ByKey(node.String()))
	return ok && row.Object.Since.After(recent) && row.Object.Since.Before(now.Add(renewAfter))
}

// probe probes one node with a small echo and one of the largest allowed size.
func (l *link) probe(ctx context.Context, node identity.Node) {
	start := time.Now()
	size := l.currentMTU(node)
	timing := l.snapshot().estimate.probeTiming()
	v := l.sendBurst(ctx, node, l.endsOf(node), []int{size}, timing, func(rtt time.Duration) {
		l.recordLate(start, rtt)
	})
	if ctx.Err() != nil {
		return
	}
	l.record(node, start, v)
	switch {
	case v.delivered[0]:
		l.recordDelivered(size)
	case v.err == nil:
		l.lowerMTU(ctx, node, size)
	}
}

// record records the result of a burst.
func (l *link) record(node identity.Node, start time.Time, v burstResult) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &l.state
	s.lastProbe = start
	s.node = node
	if v.err != nil || v.repeated || slices.Contains(v.delivered, false) {
		s.active = time.Now()
	}

	name := node.NodeName()
	if v.anyReply() && !slices.Contains(s.replied, name) {
		// Echoes sent before a node knew of this one were not lost in transit.
		// Each node learns of it separately.
		s.window = slices.DeleteFunc(s.window, func(e echoResult) bool { return e.node == name })
		s.replied = append(s.replied, name)
	}
	s.window = appendWindow(s.window, echoResult{name, start, v.err == nil && !v.repeated})
	if v.err == nil {
		s.sample(start, time.Now(), v.rtt)
	}
	if v.anyReply() {
		s.lastReply = time.Now()
	}
}

// recordLate records a reply to the burst that began at start and has timed out.
func (l *link) recordLate(start time.Time, rtt time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &l.state
	if i := slices.IndexFunc(s.window, func(e echoResult) bool { return e.sent.Equal(start) }); i >= 0 {
		s.window[i].ok = true
	}
	s.sample(start, time.Now(), rtt)
}

// sample records a reply's RTT, unless its echo was sent during an outage. WireGuard
// queues those until it has a session, so they measure the outage and not the path.
func (s *linkState) sample(sent, now time.Time, rtt time.Duration) {
	if s.estimate.mean != 0 && s.silent(now) {
		s.resumed = now
	}
	s.lastReply = now
	if !sent.Before(s.resumed) {
		s.rtt = rtt
		s.estimate.add(rtt)
	}
}

// recordAlive records a reply that is no sample of the RTT or loss.
func (l *link) recordAlive() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.state.lastReply.IsZero() {
		l.state.lastReply = time.Now()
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
