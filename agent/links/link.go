package links

import (
	"context"
	"slices"
	"sync"
	"time"

	"causeway/identity"
)

// How the data path to a peer is watched: a few of its nodes are asked by echoes
// on the way of pods' packets.
const (
	// echoInterval is the time between two volleys to a peer, as long as there
	// are at most echoPeers; with more of them it grows, so that what a node
	// sends does not grow with the mesh.
	echoInterval = 300 * time.Millisecond
	echoPeers    = 8
	// echoNodes of a peer are asked in turn.
	echoNodes = 2
	// echoWindow is how many of the last echoes loss is counted over.
	echoWindow = 60
	// echoPatience is how long the data path may be silent before it counts as
	// broken: so long, or so many intervals.
	echoPatience  = 3 * time.Second
	echoIntervals = 3
	// echoTimeout is how long an answer may take. Until the first one, which is
	// waited for, questions follow faster.
	echoTimeout   = time.Second
	firstTimeout  = 200 * time.Millisecond
	firstInterval = 50 * time.Millisecond
)

// link is the data path to one peer.
type link struct {
	*Links
	cluster string
	end     context.CancelFunc
	done    chan struct{}
	width   width

	mu    sync.Mutex
	state linkState
}

// linkState is what is known of the data path to a peer.
type linkState struct {
	// opened is when it was first looked at.
	opened time.Time
	// last is when an echo was answered, rtt its round trip; tried when the last
	// one was sent, and to whom.
	last, tried time.Time
	rtt         time.Duration
	node        identity.Node
	// window are the outcomes of the last small echoes, the newest last.
	window []echoed
	// heard are those of the nodes that are asked which have answered once.
	heard    []identity.NodeName
	interval time.Duration

	// mtu is the largest packet that is known to get through, in bytes; 0 if that is not known.
	mtu int
	// limit is what packets toward the peer are kept to, in bytes, since larger
	// ones do not get through; 0 if all do.
	limit int
	// changed is when the limit did, before what packets were kept to until then.
	changed time.Time
	before  int
	// tooNarrow: not even packets of smallestMTU get through, but small ones do.
	tooNarrow bool
}

// echoed is what came of an echo to a node.
type echoed struct {
	node identity.NodeName
	ok   bool
}

// loss of the window, in percent.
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
		// Any packet may be lost. One must not weigh more because a link is new.
		return 100.0 / echoWindow
	}
	return 100 * float64(lost) / float64(len(s.window))
}

// silent tells whether the data path has been silent for too long.
func (s linkState) silent(now time.Time) bool {
	since := s.last
	if since.Before(s.opened) {
		since = s.opened
	}
	return now.Sub(since) > max(echoPatience, echoIntervals*s.interval)
}

// run asks until ctx ends. The first echoes follow each other fast, until one has been answered.
func (l *link) run(ctx context.Context) {
	var silent time.Time // since when it is known to be
	for n := 0; ; n++ {
		interval := l.interval()
		nodes := l.NodesToAsk(l.cluster)
		if len(nodes) > 0 {
			l.askOnly(nodes)
			l.round(ctx, nodes[n%len(nodes)], interval)
			l.widen(ctx, nodes)
			silent = l.renewIfSilent(nodes, silent)
		}
		if l.snapshot().last.IsZero() {
			interval = firstInterval
		}
		select {
		case <-time.After(interval):
		case <-ctx.Done():
			return
		}
	}
}

// renewAfter is how long a link has to be known as silent before new handshakes are
// made: by then gossip knows whether anything gets through.
const renewAfter = 5 * time.Second

// renewIfSilent has new handshakes made with nodes that don't answer: it may
// help, and shows which port is closed. It returns since when the link is known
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

// round asks one node by an echo as large as packets to it may be, and a small one.
func (l *link) round(ctx context.Context, node identity.Node, interval time.Duration) {
	begun, size, timeout := time.Now(), l.sizeFor(node), echoTimeout
	if l.snapshot().last.IsZero() {
		timeout = firstTimeout
	}
	v := l.volley(ctx, node, []int{size}, timeout)
	if ctx.Err() != nil {
		return
	}
	l.note(node, begun, interval, v)
	if v.err == nil && !v.through[0] {
		// Once more, as any packet may be lost.
		v = l.volley(ctx, node, []int{size}, timeout)
		if v.err == nil && !v.through[0] {
			l.lower(ctx, node, size)
		}
	}
	if v.through[0] {
		l.carries(size)
	}
}

// note keeps what came of a volley.
func (l *link) note(node identity.Node, begun time.Time, interval time.Duration, v volley) {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &l.state
	s.tried, s.node, s.interval = begun, node, interval
	name := node.NodeName()
	if v.heard() && !slices.Contains(s.heard, name) {
		// What was sent before a node knew of this one was not lost on the way, and
		// each node learns it by itself.
		s.window = slices.DeleteFunc(s.window, func(e echoed) bool { return e.node == name || s.last.IsZero() })
		s.heard = append(s.heard, name)
	}
	s.window = appendWindow(s.window, echoed{name, v.err == nil && !v.repeated})
	if v.err == nil {
		s.rtt = v.rtt
	}
	if v.heard() {
		s.last = begun.Add(v.rtt)
	}
}

// askOnly forgets what came of echoes to other nodes: one that has died says nothing of
// the way to its cluster.
func (l *link) askOnly(nodes []identity.Node) {
	l.mu.Lock()
	defer l.mu.Unlock()
	other := func(name identity.NodeName) bool {
		return !slices.ContainsFunc(nodes, func(n identity.Node) bool { return n.NodeName() == name })
	}
	l.state.window = slices.DeleteFunc(slices.Clone(l.state.window), func(e echoed) bool { return other(e.node) })
	l.state.heard = slices.DeleteFunc(slices.Clone(l.state.heard), other)
}

func appendWindow(window []echoed, e echoed) []echoed {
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
