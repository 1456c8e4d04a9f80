package links

import (
	"context"
	"slices"
	"time"

	"causeway/identity"
)

// The path MTU to a peer is measured, because underlay routers may drop large
// packets silently, and their ICMP errors are unauthenticated. Each round sends
// an echo of the largest pod packet size. If two in a row are lost while small
// ones are not, the path MTU is searched for at once, and packets to that
// cluster are limited to it.
const (
	// minMTU is the size that every IPv4 host must accept (RFC 791). The
	// search goes no lower.
	minMTU = 576
	// sweepSteps is the approximate number of sizes probed at once. Three
	// sweeps find the exact size.
	sweepSteps = 10
	// sweepAttempts is the number of attempts at a sweep that gets no reply.
	sweepAttempts = 3
	// minSweepTimeout is the minimum timeout for a sweep. On a slow path it is
	// sweepRTTs round trips.
	minSweepTimeout = 250 * time.Millisecond
	sweepRTTs       = 3
	// searchInterval is the minimum time between searches, so that random loss
	// does not trigger them constantly.
	searchInterval = time.Second
	// raiseInterval is the time between checks of whether full-size packets are
	// delivered again. Every raiseSearchEvery-th check also searches the sizes in
	// between.
	raiseInterval    = 5 * time.Second
	raiseSearchEvery = 6
)

// mtuSearchState is a link's path MTU search state. Only the link's goroutine uses it.
type mtuSearchState struct {
	lastSearch, lastRaise time.Time
	raiseAttempts         int
	bottleneck            identity.NodeName // the node for which the limit was measured
}

// mtuTo returns the size of the largest packet that this node would send to
// another.
func (ls *Links) mtuTo(node identity.Node) int {
	if ls.cfg.MTUTo == nil {
		return ls.cfg.MTU
	}
	return ls.cfg.MTUTo(node)
}

// fullMTU returns the full MTU to a node: the smaller of the two nodes' MTUs.
func (l *link) fullMTU(node identity.Node) int {
	if node.MTU > 0 {
		return min(l.mtuTo(node), node.MTU)
	}
	return l.mtuTo(node)
}

// currentMTU returns the current maximum packet size to a node.
func (l *link) currentMTU(node identity.Node) int {
	if limit := l.snapshot().limit; limit > 0 {
		return min(limit, l.fullMTU(node))
	}
	return l.fullMTU(node)
}

// recordDelivered records that packets of a size are delivered.
func (l *link) recordDelivered(size int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.mtu, l.state.belowMinMTU = max(l.state.mtu, size), false
}

// lowerMTU searches for the path MTU to a node, and limits packets to its cluster
// accordingly.
func (l *link) lowerMTU(ctx context.Context, node identity.Node, lost int) {
	now := time.Now()
	if now.Sub(l.mtuSearch.lastSearch) < searchInterval {
		return
	}
	l.mtuSearch.lastSearch = now
	mtu, err := l.searchMTU(ctx, node, minMTU-1, lost, l.sweepTimeout())
	switch {
	case err != nil || mtu == lost: // the path is down, or the loss was random
	case mtu == 0:
		l.mu.Lock()
		l.state.belowMinMTU = true
		l.mu.Unlock()
	default:
		l.mtuSearch.bottleneck, l.mtuSearch.lastRaise, l.mtuSearch.raiseAttempts = node.NodeName(), now, 0
		l.setLimit(mtu)
	}
}

// setLimit restricts packets to the peer to mtu bytes. 0 removes the limit.
func (l *link) setLimit(mtu int) {
	l.mu.Lock()
	s := &l.state
	s.prevLimit, s.limit, s.limitChanged = s.limit, mtu, time.Now()
	if s.prevLimit == 0 {
		s.prevLimit = l.mtuTo(s.node)
	}
	s.mtu, s.belowMinMTU = mtu, false
	if mtu == 0 {
		s.mtu = l.mtuTo(s.node)
	}
	l.mu.Unlock()
	l.notifyMTU(l.cluster, mtu)
}

// tryRaiseMTU periodically checks whether larger packets reach the node that caused
// the limit again.
func (l *link) tryRaiseMTU(ctx context.Context, nodes []identity.Node) {
	limit, now := l.snapshot().limit, time.Now()
	if limit == 0 || now.Sub(l.mtuSearch.lastRaise) < raiseInterval {
		return
	}
	l.mtuSearch.lastRaise = now
	l.mtuSearch.raiseAttempts++
	node := nodes[0]
	if i := slices.IndexFunc(nodes, func(n identity.Node) bool {
		return n.NodeName() == l.mtuSearch.bottleneck
	}); i >= 0 {
		node = nodes[i]
	}
	full := l.fullMTU(node)
	if l.confirmSize(ctx, node, full) {
		l.setLimit(0)
		return
	}
	if l.mtuSearch.raiseAttempts%raiseSearchEvery != 0 {
		return
	}
	if mtu, err := l.searchMTU(ctx, node, limit, full, l.sweepTimeout()); err == nil && mtu > limit && mtu < full &&
		l.confirmSize(ctx, node, mtu) {
		l.setLimit(mtu)
	}
}

// confirmSize reports whether a size is delivered twice in a row.
func (l *link) confirmSize(ctx context.Context, node identity.Node, size int) bool {
	for range 2 {
		if v := l.sendBurst(ctx, node, []int{size}, echoTimeout); v.err != nil || !v.delivered[0] {
			return false
		}
	}
	return true
}

func (l *link) sweepTimeout() time.Duration {
	return min(max(minSweepTimeout, sweepRTTs*l.snapshot().rtt), echoTimeout)
}

// measureAttempts is the number of attempts at full size before searching for a
// smaller one.
const measureAttempts = 3

// Measure probes the path MTU for pod traffic to the given nodes of a cluster.
// through is the largest packet size delivered, in bytes. lost is a larger size
// that should have been delivered but was not, or 0. An error means that no
// probe got a reply.
func (ls *Links) Measure(
	ctx context.Context, nodes []identity.Node, timeout time.Duration,
) (through, lost int, err error) {
	full := ls.mtuTo(nodes[0])
	for try := range measureAttempts {
		if v := ls.sendBurst(ctx, nodes[try%len(nodes)], []int{full}, timeout); v.err == nil && v.delivered[0] {
			return full, 0, nil
		}
	}
	through, err = ls.searchMTU(ctx, nodes[0], minMTU-1, full, timeout)
	switch {
	case through == 0:
		lost = minMTU
	case through < full:
		lost = full
	}
	return through, lost, err
}

// searchMTU returns the largest pod packet size in (lower, upper] that reaches a
// node, in bytes. It probes sweeps of sizes, each between two steps of the
// previous one. If no size is delivered, it returns lower, or 0 if that is
// below minMTU. An error means that no probe got a reply.
func (ls *Links) searchMTU(
	ctx context.Context, node identity.Node, lower, upper int, timeout time.Duration,
) (int, error) {
	for {
		sizes := sweepSizes(lower, upper)
		v, err := ls.sweep(ctx, node, sizes, timeout)
		if err != nil {
			return 0, err
		}
		switch i := slices.Index(v.delivered, true); {
		case i < 0 && lower < minMTU:
			return 0, nil
		case i < 0:
			return lower, nil
		case i == 0 || sizes[i-1]-sizes[i] == 1:
			return sizes[i], nil
		default:
			lower, upper = sizes[i], sizes[i-1]
		}
	}
}

// sweep repeats a burst until its smallest echo is answered, so that the
// result is evidence about sizes.
func (ls *Links) sweep(
	ctx context.Context, node identity.Node, sizes []int, timeout time.Duration,
) (v burstResult, err error) {
	for range sweepAttempts {
		if v = ls.sendBurst(ctx, node, sizes, timeout); v.err == nil || ctx.Err() != nil {
			break
		}
	}
	return v, v.err
}

// sweepSizes returns about sweepSteps sizes from upper down to lower+1, including
// both.
func sweepSizes(lower, upper int) (sizes []int) {
	step := (upper - lower + sweepSteps - 1) / sweepSteps
	for size := upper; size > lower+1; size -= step {
		sizes = append(sizes, size)
	}
	return append(sizes, lower+1)
}
