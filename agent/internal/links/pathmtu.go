package links

import (
	"context"
	"slices"
	"time"

	"causeway/identity"
)

// The path MTU to a peer is measured, because underlay routers may drop large
// packets silently, and their ICMP errors are unauthenticated. Each round sends
// an echo of the largest pod packet size. If it and its repetitions are lost while
// small ones are not, the path MTU is searched for at once (mtusearch.go), and
// packets to that cluster are limited to it. An echo that arrives in fragments
// counts as lost.
const (
	// searchInterval is the minimum time between searches. It doubles up to
	// maxSearchInterval while they set no limit, because a congested path has no
	// room for them.
	searchInterval    = time.Second
	maxSearchInterval = 16 * time.Second
	// raiseInterval is the time between checks of whether full-size packets are
	// delivered again. Every raiseSearchEvery-th check also searches the sizes in
	// between.
	raiseInterval    = 5 * time.Second
	raiseSearchEvery = 6
)

// mtuSearchState is a link's path MTU search state. Only the link's goroutine uses it.
type mtuSearchState struct {
	lastSearch, lastRaise time.Time
	backoff               time.Duration // added to searchInterval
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
func (ls *Links) fullMTU(node identity.Node) int {
	if node.MTU > 0 {
		return min(ls.mtuTo(node), node.MTU)
	}
	return ls.mtuTo(node)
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
	l.state.mtu = max(l.state.mtu, size)
	l.state.belowMinMTU = false
}

// lowerMTU handles the loss of an echo of the current size. If the path MTU to the
// node is lower, it limits packets to its cluster accordingly.
func (l *link) lowerMTU(ctx context.Context, node identity.Node, lost int) {
	p := l.proberFor(node, minSweepTimeout)
	s := &l.mtuSearch
	delivered, err := p.delivers(ctx, lost)
	if delivered {
		l.recordDelivered(lost)
	}
	now := time.Now()
	if delivered || err != nil || now.Sub(s.lastSearch) < searchInterval+s.backoff {
		return
	}
	if now.Sub(s.lastSearch) > 2*maxSearchInterval {
		s.backoff = 0
	}
	s.lastSearch = now
	mtu, err := p.search(ctx, lost)
	switch {
	case err == nil && mtu == 0:
		l.mu.Lock()
		l.state.belowMinMTU = true
		l.mu.Unlock()
	case err == nil && mtu < lost:
		s.bottleneck = node.NodeName()
		s.lastRaise = now
		s.raiseAttempts = 0
		s.backoff = 0
		l.setLimit(mtu)
		return
	}
	s.backoff = min(2*s.backoff+searchInterval, maxSearchInterval-searchInterval)
}

// setLimit restricts packets to the peer to mtu bytes. 0 removes the limit.
func (l *link) setLimit(mtu int) {
	l.mu.Lock()
	s := &l.state
	s.prevLimit = s.limit
	s.limit = mtu
	s.limitChanged = time.Now()
	if s.prevLimit == 0 {
		s.prevLimit = l.mtuTo(s.node)
	}
	s.mtu = mtu
	s.belowMinMTU = false
	if mtu == 0 {
		s.mtu = l.mtuTo(s.node)
	}
	l.mu.Unlock()
	l.notifyMTU(l.cluster, mtu)
}

// tryRaiseMTU periodically checks whether larger packets reach the node that caused
// the limit again.
func (l *link) tryRaiseMTU(ctx context.Context, nodes []identity.Node) {
	limit := l.snapshot().limit
	now := time.Now()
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
	l.unlearn(node)

	full := l.fullMTU(node)
	if l.confirmSize(ctx, node, full) {
		l.setLimit(0)
		return
	}
	if l.mtuSearch.raiseAttempts%raiseSearchEvery != 0 {
		return
	}
	if limit >= full {
		return
	}
	mtu, err := l.proberFor(node, minSweepTimeout).largest(ctx, limit, full)
	if err == nil && mtu > limit && mtu < full && l.confirmSize(ctx, node, mtu) {
		l.setLimit(mtu)
	}
}

// unlearn lets probes to a node see that its path has widened. Otherwise the kernel
// would fragment or drop them for ten minutes after the last ICMP error.
func (ls *Links) unlearn(node identity.Node) {
	if ls.cfg.Unlearn != nil {
		ls.cfg.Unlearn(node, ls.estimate(node.Cluster).timing(minSweepTimeout).timeout)
	}
}

// confirmSize reports whether a size is delivered in two bursts in a row.
func (ls *Links) confirmSize(ctx context.Context, node identity.Node, size int) bool {
	for range 2 {
		if delivered, _ := ls.proberFor(node, echoTimeout).delivers(ctx, size); !delivered {
			return false
		}
	}
	return true
}
