// Package native decides which pod traffic within a cluster bypasses the tunnel. It
// probes the path to each node, announces this node's pods to it, and grants the kernel
// a short lease while both succeed; see docs/develop/datapath.md#native-routing.
//
// It does no I/O except through [Kernel], takes the time as an input, and must not
// depend on etcd.
//
// Fragments, ICMP errors, and packets with IP options or a TTL of at most 32 always take the
// tunnel. When a pod gets its first policy with an ipBlock, its connections from node ports
// stall for about 2 s, until the tunnel has carried their clients' addresses.
//
// Only unencrypted pairs of nodes take part. Hellos, acknowledgments, announcements and a
// stopping agent's goodbye take the tunnel. Path probes are UDP at the pod MTU, a TCP
// SYN-ACK and an ICMP echo reply, for each IP family. A stateful firewall drops the last
// two, as it would drop a connection that began in the tunnel. Replies use a fixed port, so
// each node tests its own direction, and reports a failure in its hellos.
package native

import (
	"cmp"
	"maps"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"

	"causeway/datapath"
	"causeway/identity"
	"causeway/internal/problem"
	"causeway/observe/api"
)

const (
	// Interval is the time between rounds. A lease outlasts two lost ones.
	Interval = 400 * time.Millisecond
	// idlePerRound is how many nodes without traffic are probed, in turn. Those with traffic in
	// the last 30 s are probed in every round.
	idlePerRound = 16
	// sourceGrace is how long a former peer's packets are accepted: beyond its lease.
	sourceGrace = 2 * datapath.NativeLease
)

// Kernel is a [datapath.Native] and its socket.
type Kernel interface {
	SetPods(map[netip.Addr]datapath.NativePod) error
	SetPath(node netip.Addr, path datapath.NativePath) error
	SetSources(node netip.Addr, pods Pods) error
	SourceNodes() []netip.Addr
	NextHop(node netip.Addr) (datapath.NextHop, error)
	Send(datapath.NativeMessage, datapath.NextHop) error
}

// Router runs the protocol for one node. It is safe for concurrent use.
type Router struct {
	kernel Kernel
	self   Node

	mu      sync.Mutex
	nodes   []Node
	peers   map[netip.Addr]*peer // by underlay address
	byCIDR  map[netip.Prefix]*peer
	lengths []int // of the keys in byCIDR
	// former has the nodes that are no peers but may have sources, and since when.
	former    map[netip.Addr]time.Time
	turn      int // the index in nodes of the next idle one
	announcer announcer
	podsErr   error
	fallbacks uint64

	status  *api.Routing
	changed chan struct{}
}

// New returns a router without peers.
func New(self *identity.Node, kernel Kernel, now time.Time) *Router {
	r := &Router{
		kernel: kernel, self: Node{Cluster: self.ClusterID, PodCIDRs: self.PodCIDRs, Sides: self.PodSides()},
		former: map[netip.Addr]time.Time{}, status: &api.Routing{Mode: api.RoutingHybrid}, changed: make(chan struct{}),
	}
	r.announcer.next.version.Session = rand.Uint32()
	for _, node := range kernel.SourceNodes() {
		r.former[node] = now
	}
	return r
}

// SetNodes replaces the cluster's other nodes, and keeps the slice.
func (r *Router) SetNodes(nodes []Node, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	slices.SortFunc(nodes, func(a, b Node) int { return cmp.Compare(a.Name, b.Name) })
	old := r.peers
	r.nodes, r.peers, r.byCIDR = nodes, map[netip.Addr]*peer{}, map[netip.Prefix]*peer{}
	r.lengths = nil
	for i := range nodes {
		n := &nodes[i]
		if other := r.peers[n.Address]; other != nil {
			n.Excluded = "it has the same IP as " + other.Name
		}
		if n.Excluded != "" {
			continue
		}
		p := old[n.Address]
		if p != nil && p.Name == n.Name && slices.Equal(p.PodCIDRs, n.PodCIDRs) {
			delete(old, n.Address)
		} else {
			p = &peer{kernel: r.kernel, inbox: inbox{token: rand.Uint64()}}
		}
		p.Node, r.peers[n.Address] = *n, p
		for _, cidr := range n.PodCIDRs {
			r.byCIDR[cidr.Masked()] = p
			if !slices.Contains(r.lengths, cidr.Bits()) {
				r.lengths = append(r.lengths, cidr.Bits())
			}
		}
	}
	for address, p := range old {
		p.suspend()
		r.former[address] = now
	}
}

// Round must be called every Interval, with this node's pods, which it may modify.
// inUse reports whether there is traffic with a node.
func (r *Router) Round(pods Pods, inUse func(node netip.Addr) bool, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(pods, func(ip netip.Addr, id identity.Number) bool { return !r.self.maySendAs(ip, id) })
	r.podsErr = r.announcer.advance(pods, r.kernel)
	first := r.turn
	idle := 0
	for i := range r.nodes {
		at := (first + i) % len(r.nodes)
		n := &r.nodes[at]
		if n.Excluded != "" {
			continue
		}
		if !inUse(n.Address) {
			idle++
			if idle > idlePerRound {
				continue
			}
			r.turn = at + 1
		}
		r.fallbacks += r.peers[n.Address].probe(&r.self, now)
	}
	maps.DeleteFunc(r.former, func(node netip.Addr, since time.Time) bool {
		return r.peers[node] != nil || (now.Sub(since) > sourceGrace && r.kernel.SetSources(node, nil) == nil)
	})
	r.publish()
}

// peerOf returns the peer whose pod CIDR has an IP, in a family that both nodes have.
func (r *Router) peerOf(ip netip.Addr) *peer {
	for _, bits := range r.lengths {
		if p := r.byCIDR[netip.PrefixFrom(ip, bits).Masked()]; p != nil && p.side(ip).IsValid() {
			return p
		}
	}
	return nil
}

// Handle handles another node's message, or a sample.
func (r *Router) Handle(in datapath.NativeMessage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if in.Sample {
		if p := r.peers[in.Peer]; p != nil {
			p.paths[familyOf(in.Flow.Source.Addr())].flows.sample(in)
		}
		return
	}
	p := r.peerOf(in.Peer)
	switch m, ok := decode(in.Payload); {
	case p == nil || !ok:
	case in.Carrier != datapath.NativeTunnel:
		p.handleNative(in, m)
	case in.Peer == p.side(in.Peer): // A pod must not speak for its node.
		p.handleTunneled(m, r.announcer.current)
	}
}

// Stop returns both directions to the tunnel without waiting for the leases, because the
// next agent may not have native routing enabled. After a crash, such an agent waits for
// one lease before it replaces the programs.
func (r *Router) Stop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, p := range r.peers {
		p.suspend()
		p.send(message{Kind: kindGoodbye, Nonce: p.lastHello})
	}
	r.nodes = nil
	r.peers = nil
	r.byCIDR = nil
}

func (r *Router) publish() {
	s := &api.Routing{Mode: api.RoutingHybrid, Fallbacks: r.fallbacks, Nodes: make([]api.NodeRouting, len(r.nodes))}
	for i, n := range r.nodes {
		s.Nodes[i] = (api.NodeRouting{Name: n.Name, Reason: n.Excluded})
		if n.Excluded == "" {
			s.Nodes[i] = r.peers[n.Address].status()
		}
		if s.Nodes[i].Reason == "" {
			s.Native++
		} else {
			s.Tunneled++
		}
	}
	if !slices.Equal(s.Nodes, r.status.Nodes) {
		close(r.changed)
		r.changed = make(chan struct{})
	}
	r.status = s
}

// Status returns the immutable result of the last round, and a channel that is closed
// when a node's entry changes.
func (r *Router) Status() (*api.Routing, <-chan struct{}) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.status, r.changed
}

// Problems lists this node's faults. A network that drops pod IPs is not one.
func (r *Router) Problems() (problems problem.List) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.podsErr != nil {
		problems = append(problems, problem.New(problem.Datapath,
			"new pods cannot use native routing: %v", r.podsErr))
	}
	for _, n := range r.nodes {
		if p := r.peers[n.Address]; p != nil && p.rejected != nil {
			return append(problems, problem.New(problem.Datapath,
				"traffic from node %s stays tunneled: %v", p.Name, p.rejected).
				About(problem.Object, p.Name))
		}
	}
	return problems
}
