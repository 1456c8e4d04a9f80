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
	// smallestMTU is the size that every IPv4 host must accept (RFC 791). The
	// search goes no lower.
	smallestMTU = 576
	// ladderSteps is the approximate number of sizes probed at once. Three
	// ladders find the exact size.
	ladderSteps = 10
	// ladderTries is the number of attempts at a ladder that gets no reply.
	ladderTries = 3
	// ladderTimeout is the minimum timeout for a ladder. On a slow path it is
	// ladderRTTs round trips.
	ladderTimeout = 250 * time.Millisecond
	ladderRTTs    = 3
	// searchInterval is the minimum time between searches, so that random loss
	// does not trigger them constantly.
	searchInterval = time.Second
	// widenInterval is the time between checks of whether full-size packets are
	// delivered again. Every widenSearch-th check also searches the sizes in
	// between.
	widenInterval = 5 * time.Second
	widenSearch   = 6
)

// width is a link's path MTU search state. Only the link's goroutine uses it.
type width struct {
	searched, widened time.Time
	tries             int
	narrowest         identity.NodeName // the node for which the limit was measured
}

// mtuTo returns the size of the largest packet that this node would send to
// another.
func (ls *Links) mtuTo(node identity.Node) int {
	if ls.cfg.MTUTo == nil {
		return ls.cfg.MTU
	}
	return ls.cfg.MTUTo(node)
}

// fullFor returns the full MTU to a node: the smaller of the two nodes' MTUs.
func (l *link) fullFor(node identity.Node) int {
	if node.MTU > 0 {
		return min(l.mtuTo(node), node.MTU)
	}
	return l.mtuTo(node)
}

// sizeFor returns the current maximum packet size to a node.
func (l *link) sizeFor(node identity.Node) int {
	if limit := l.snapshot().limit; limit > 0 {
		return min(limit, l.fullFor(node))
	}
	return l.fullFor(node)
}

// carries records that packets of a size are delivered.
func (l *link) carries(size int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.state.mtu, l.state.tooNarrow = max(l.state.mtu, size), false
}

// lower searches for the path MTU to a node, and limits packets to its cluster
// accordingly.
func (l *link) lower(ctx context.Context, node identity.Node, lost int) {
	now := time.Now()
	if now.Sub(l.width.searched) < searchInterval {
		return
	}
	l.width.searched = now
	mtu, err := l.search(ctx, node, smallestMTU-1, lost, l.ladderTimeout())
	switch {
	case err != nil || mtu == lost: // the path is down, or the loss was random
	case mtu == 0:
		l.mu.Lock()
		l.state.tooNarrow = true
		l.mu.Unlock()
	default:
		l.width.narrowest, l.width.widened, l.width.tries = node.NodeName(), now, 0
		l.limit(mtu)
	}
}

// limit restricts packets to the peer to mtu bytes. 0 removes the limit.
func (l *link) limit(mtu int) {
	l.mu.Lock()
	s := &l.state
	s.before, s.limit, s.changed = s.limit, mtu, time.Now()
	if s.before == 0 {
		s.before = l.mtuTo(s.node)
	}
	s.mtu, s.tooNarrow = mtu, false
	if mtu == 0 {
		s.mtu = l.mtuTo(s.node)
	}
	l.mu.Unlock()
	l.tell(l.cluster, mtu)
}

// widen periodically checks whether larger packets reach the node that caused
// the limit again.
func (l *link) widen(ctx context.Context, nodes []identity.Node) {
	limit, now := l.snapshot().limit, time.Now()
	if limit == 0 || now.Sub(l.width.widened) < widenInterval {
		return
	}
	l.width.widened = now
	l.width.tries++
	node := nodes[0]
	if i := slices.IndexFunc(nodes, func(n identity.Node) bool { return n.NodeName() == l.width.narrowest }); i >= 0 {
		node = nodes[i]
	}
	full := l.fullFor(node)
	if l.surely(ctx, node, full) {
		l.limit(0)
		return
	}
	if l.width.tries%widenSearch != 0 {
		return
	}
	if mtu, err := l.search(ctx, node, limit, full, l.ladderTimeout()); err == nil && mtu > limit && mtu < full &&
		l.surely(ctx, node, mtu) {
		l.limit(mtu)
	}
}

// surely reports whether a size is delivered twice in a row.
func (l *link) surely(ctx context.Context, node identity.Node, size int) bool {
	for range 2 {
		if v := l.volley(ctx, node, []int{size}, echoTimeout); v.err != nil || !v.through[0] {
			return false
		}
	}
	return true
}

func (l *link) ladderTimeout() time.Duration {
	return min(max(ladderTimeout, ladderRTTs*l.snapshot().rtt), echoTimeout)
}

// measureTries is the number of attempts at full size before searching for a
// smaller one.
const measureTries = 3

// Measure probes the path MTU for pod traffic to the given nodes of a cluster.
// through is the largest packet size delivered, in bytes. lost is a larger size
// that should have been delivered but was not, or 0. An error means that no
// probe got a reply.
func (ls *Links) Measure(
	ctx context.Context, nodes []identity.Node, timeout time.Duration,
) (through, lost int, err error) {
	full := ls.mtuTo(nodes[0])
	for try := range measureTries {
		if v := ls.volley(ctx, nodes[try%len(nodes)], []int{full}, timeout); v.err == nil && v.through[0] {
			return full, 0, nil
		}
	}
	through, err = ls.search(ctx, nodes[0], smallestMTU-1, full, timeout)
	switch {
	case through == 0:
		lost = smallestMTU
	case through < full:
		lost = full
	}
	return through, lost, err
}

// search returns the largest pod packet size in (above, most] that reaches a
// node, in bytes. It probes ladders of sizes, each between two steps of the
// previous one. If no size is delivered, it returns above, or 0 if that is
// below smallestMTU. An error means that no probe got a reply.
func (ls *Links) search(ctx context.Context, node identity.Node, above, most int, timeout time.Duration) (int, error) {
	for {
		sizes := ladder(above, most)
		v, err := ls.ladder(ctx, node, sizes, timeout)
		if err != nil {
			return 0, err
		}
		switch i := slices.Index(v.through, true); {
		case i < 0 && above < smallestMTU:
			return 0, nil
		case i < 0:
			return above, nil
		case i == 0 || sizes[i-1]-sizes[i] == 1:
			return sizes[i], nil
		default:
			above, most = sizes[i], sizes[i-1]
		}
	}
}

// ladder repeats a volley until its smallest echo is answered, so that the
// result is evidence about sizes.
func (ls *Links) ladder(
	ctx context.Context, node identity.Node, sizes []int, timeout time.Duration,
) (v volley, err error) {
	for range ladderTries {
		if v = ls.volley(ctx, node, sizes, timeout); v.err == nil || ctx.Err() != nil {
			break
		}
	}
	return v, v.err
}

// ladder returns about ladderSteps sizes from most down to above+1, including
// both.
func ladder(above, most int) (sizes []int) {
	step := (most - above + ladderSteps - 1) / ladderSteps
	for size := most; size > above+1; size -= step {
		sizes = append(sizes, size)
	}
	return append(sizes, above+1)
}
