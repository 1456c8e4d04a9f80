package links

import (
	"context"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/agent/internal/tunnels"
	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
)

// The pod path within a cluster is monitored too. `peers` does not cover it,
// and gossip keeps working if a firewall drops only tunnel traffic.
const (
	ownInterval = 2 * time.Second
	// ownSilenceTimeout is how long a live node may go without replying to an echo,
	// plus silenceRTTs round trips.
	ownSilenceTimeout = 6 * time.Second
	// gossipProbeRounds is the number of rounds between probes of gossip's TCP
	// port while it is open. gossipFailureThreshold is the number of
	// consecutive failures after which it is reported.
	gossipProbeRounds      = 3
	gossipFailureThreshold = 2
)

// Own monitors the paths to a few other nodes in the local cluster, and the MTU to all.
type Own struct {
	Cluster string
	Links   *Links
	Ports   *tunnels.Ports
	Gossip  uint16 // intra-cluster gossip TCP port
	// Alive lists the cluster's nodes that are not known to be down.
	Alive func() []identity.Node
	// Dropped reports whether TCP connections to all of the addresses time out.
	Dropped func(ctx context.Context, addresses []string) bool

	mu    sync.Mutex
	paths map[identity.NodeName]*ownPath
	// narrow has the MTU of each path that is not full-size, or 0 if that is below minMTU.
	narrow map[identity.NodeName]int
}

// ownPath is the path to one node.
type ownPath struct {
	node identity.Node
	// lastReply is the time of the last reply, or when monitoring began.
	// silentSince is when the path was found to be unresponsive.
	lastReply, silentSince time.Time
	rtt                    rttEstimate
	// gossipFailures counts the consecutive failed probes of gossip's TCP port.
	gossipFailures int
}

func (p *ownPath) silent(now time.Time) bool {
	return now.Sub(p.lastReply) > ownSilenceTimeout+silenceRTTs*p.rtt.mean
}

// Run watches until ctx is done.
func (o *Own) Run(ctx context.Context) error {
	// A search may take seconds, which must not delay the probes.
	var measuring sync.WaitGroup
	defer measuring.Wait()
	measuring.Go(func() { o.watchMTU(ctx) })
	for round := 0; ctx.Err() == nil; round++ {
		var all sync.WaitGroup
		began := time.Now()
		for _, p := range o.syncPaths(o.reachableNodes()) {
			all.Go(func() { o.probe(ctx, p) })
			if round%gossipProbeRounds == 0 || o.gossipProbeFailed(p) {
				all.Go(func() { o.probeGossip(ctx, p) })
			}
		}
		all.Wait()
		o.doubtSilent(began)
		select {
		case <-time.After(ownInterval):
		case <-ctx.Done():
		}
	}
	return nil
}

// syncPaths keeps the paths to these nodes, and forgets others.
func (o *Own) syncPaths(nodes []identity.Node) (paths []*ownPath) {
	o.mu.Lock()
	defer o.mu.Unlock()
	old := o.paths
	o.paths = map[identity.NodeName]*ownPath{}
	for _, n := range nodes {
		p := old[n.NodeName()]
		if p == nil {
			p = &ownPath{lastReply: time.Now()}
		}
		p.node = n
		o.paths[n.NodeName()] = p
		paths = append(paths, p)
	}
	return paths
}

func (o *Own) probe(ctx context.Context, p *ownPath) {
	replied := func(rtt time.Duration) {
		o.mu.Lock()
		defer o.mu.Unlock()
		p.lastReply = time.Now()
		p.silentSince = time.Time{}
		p.rtt.add(rtt)
	}
	o.mu.Lock()
	rtt := p.rtt
	o.mu.Unlock()
	if v := o.Links.sendBurst(ctx, p.node, datapath.EchoEnds{}, nil, rtt.probeTiming(), replied); v.err == nil {
		replied(v.rtt)
	}
	o.mu.Lock()
	now := time.Now()
	if p.silentSince.IsZero() && p.silent(now) {
		p.silentSince = now
	}
	silent := p.silentSince
	o.mu.Unlock()
	if !silent.IsZero() && o.Ports.Encrypts(p.node) && !o.Links.justReturned(p.node.NodeName(), rtt, now) {
		o.Ports.Renew(p.node.NodeName(), silent)
	}
}

// gossipProbeFailed reports whether the last probe of gossip's port failed.
func (o *Own) gossipProbeFailed(p *ownPath) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return p.gossipFailures > 0
}

func (o *Own) probeGossip(ctx context.Context, p *ownPath) {
	open := !o.Dropped(ctx, []string{netip.AddrPortFrom(p.node.Address, o.Gossip).String()})
	o.mu.Lock()
	defer o.mu.Unlock()
	p.gossipFailures++
	if open {
		p.gossipFailures = 0
	}
}

// Problems describes the ports that are blocked between live nodes.
func (o *Own) Problems() (list problem.List) {
	alive := o.Alive()
	o.mu.Lock()
	paths := make([]ownPath, 0, len(o.paths))
	for name, p := range o.paths {
		if slices.ContainsFunc(alive, func(n identity.Node) bool { return n.NodeName() == name }) &&
			!o.Links.unreachable(name) {
			paths = append(paths, *p)
		}
	}
	o.mu.Unlock()
	now := time.Now()
	for _, p := range paths {
		if p.silent(now) {
			cause := o.Ports.Stall(p.node)
			if cause == "" {
				cause = o.Ports.Closed(p.node, p.lastReply) + " must be open between all nodes, in both directions"
			}
			list = append(list, problem.New(problem.Blocked,
				"data path: no reply through the tunnel from %s (last reply %s ago)",
				p.node.NodeName(), now.Sub(p.lastReply).Round(100*time.Millisecond)).
				Advise("%s", cause).
				About(problem.Node, p.node.NodeName()).
				Began(p.lastReply))
		}
		if p.gossipFailures >= gossipFailureThreshold {
			list = append(list, problem.New(problem.Blocked,
				"gossip: %s does not respond on TCP port %d, which must be open between all nodes of the "+
					"cluster", p.node.NodeName(), o.Gossip).
				About(problem.Node, p.node.NodeName()))
		}
	}
	list = append(list, o.tooNarrow(alive)...)
	return list.Sorted()
}
