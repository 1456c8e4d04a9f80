package links

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/agent/tunnels"
	"causeway/identity"
)

// The pod path within a cluster is monitored too. `peers` does not cover it,
// and gossip keeps working if a firewall drops only tunnel traffic.
const (
	ownInterval = 2 * time.Second
	// ownTimeout is the timeout for a reply.
	ownTimeout = time.Second
	// ownPatience is how long a live node may go without replying to an echo.
	ownPatience = 6 * time.Second
	// ownPorts is the number of rounds between probes of gossip's TCP port
	// while it is open. ownTries is the number of consecutive failures after
	// which it is reported.
	ownPorts = 3
	ownTries = 2
)

// Own monitors the paths to a few other nodes in the local cluster.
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
}

// ownPath is the path to one node.
type ownPath struct {
	node identity.Node
	// heard is the time of the last reply, or when monitoring began. silent is
	// when the path was found to be unresponsive.
	heard, silent time.Time
	// closed counts the consecutive failed probes of gossip's TCP port.
	closed int
}

// Run watches until ctx is done.
func (o *Own) Run(ctx context.Context) error {
	for round := 0; ctx.Err() == nil; round++ {
		var all sync.WaitGroup
		for _, p := range o.follow(o.Links.NodesToAsk(o.Cluster)) {
			all.Go(func() { o.ask(ctx, p) })
			if round%ownPorts == 0 || o.isInDoubt(p) {
				all.Go(func() { o.tryGossip(ctx, p) })
			}
		}
		all.Wait()
		select {
		case <-time.After(ownInterval):
		case <-ctx.Done():
		}
	}
	return nil
}

// follow keeps the paths to these nodes, and forgets others.
func (o *Own) follow(nodes []identity.Node) (paths []*ownPath) {
	o.mu.Lock()
	defer o.mu.Unlock()
	old := o.paths
	o.paths = map[identity.NodeName]*ownPath{}
	for _, n := range nodes {
		p := old[n.NodeName()]
		if p == nil {
			p = &ownPath{heard: time.Now()}
		}
		p.node = n
		o.paths[n.NodeName()] = p
		paths = append(paths, p)
	}
	return paths
}

func (o *Own) ask(ctx context.Context, p *ownPath) {
	_, err := o.Links.AskPods(ctx, p.node, ownTimeout)
	o.mu.Lock()
	now := time.Now()
	switch {
	case err == nil:
		p.heard, p.silent = now, time.Time{}
	case p.silent.IsZero() && now.Sub(p.heard) > ownPatience:
		p.silent = now
	}
	silent := p.silent
	o.mu.Unlock()
	if !silent.IsZero() && o.Ports.Encrypts(p.node) {
		o.Ports.Renew(p.node.NodeName(), silent)
	}
}

// isInDoubt reports whether the last probe of gossip's port failed.
func (o *Own) isInDoubt(p *ownPath) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return p.closed > 0
}

func (o *Own) tryGossip(ctx context.Context, p *ownPath) {
	open := !o.Dropped(ctx, []string{netip.AddrPortFrom(p.node.Address, o.Gossip).String()})
	o.mu.Lock()
	defer o.mu.Unlock()
	p.closed++
	if open {
		p.closed = 0
	}
}

// Problems describes the ports that are blocked between live nodes.
func (o *Own) Problems() (list []string) {
	alive := o.Alive()
	o.mu.Lock()
	paths := make([]ownPath, 0, len(o.paths))
	for name, p := range o.paths {
		if slices.ContainsFunc(alive, func(n identity.Node) bool { return n.NodeName() == name }) {
			paths = append(paths, *p)
		}
	}
	o.mu.Unlock()
	now := time.Now()
	for _, p := range paths {
		if now.Sub(p.heard) > ownPatience {
			list = append(list, fmt.Sprintf("data path: no reply through the tunnel from %s (last reply %s ago); %s must be open between all nodes, in both directions",
				p.node.NodeName(), now.Sub(p.heard).Round(100*time.Millisecond), o.Ports.Closed(p.node, p.heard)))
		}
		if p.closed >= ownTries {
			list = append(list, fmt.Sprintf(
				"gossip: %s does not respond on TCP port %d, which must be open between all nodes of the cluster",
				p.node.NodeName(), o.Gossip))
		}
	}
	slices.Sort(list)
	return list
}
